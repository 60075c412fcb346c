//! Does what a page tells its reader to do.

use std::fs;
use std::path::Path;
use std::time::Duration;

use tidelog_testkit::{PATIENCE, within};
use tokio::net::TcpSocket;

use crate::terminal::Terminal;

/// The address of the web service on its page.
const SHOWN_ADDRESS: &str = "127.0.0.1:3000";

/// Commands that show what a program in the background has done. A reader is slower than this test, so the test repeats
/// them until they print what the page shows.
const REPEATED: [&str; 5] = ["cat ", "sort ", "tail ", "grep ", "curl -s http://127.0.0.1:3000/ready"];

/// A fenced block of a page.
struct Block<'a> {
    language: &'a str,
    /// The last quoted text before the block. For code, it is the file in which the reader saves the block.
    file: &'a str,
    text: &'a str,
}

/// Checks that each program of a page is the compiled one, and that each command prints what the page shows.
pub(crate) fn follow(path: &str) {
    let page = read(&format!("../../{path}"));
    let mut terminal = Terminal::open();
    // This socket does not listen. It keeps other tests from the port, and the web service can still bind it.
    let reserved = TcpSocket::new_v4().unwrap();
    reserved.set_reuseaddr(true).unwrap();
    reserved.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = reserved.local_addr().unwrap().to_string();
    terminal.run(&format!("export LISTEN={address}")).unwrap();

    let blocks = blocks(&page);
    assert!(blocks.iter().any(|block| block.language == "console"), "{path} shows no session");
    let mut manifest = toml::Table::new();
    for block in blocks {
        match block.language {
            "toml" => manifest = block.text.parse().unwrap(),
            "rust" => check_code(&mut terminal, &manifest, &block),
            "console" => {
                for step in format!("\n{}", block.text).split("\n$ ").skip(1) {
                    check_step(&mut terminal, step, &address);
                }
            }
            other => panic!("{path}: a block of `{other}` is neither compiled nor run"),
        }
    }
}

fn read(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn blocks(page: &str) -> Vec<Block<'_>> {
    let parts: Vec<&str> = page.split("```").collect();
    let blocks = parts.as_chunks::<2>().0.iter().map(|pair| {
        let (language, text) = pair[1].split_once('\n').unwrap();
        Block { language, file: pair[0].rsplit('`').nth(1).unwrap_or_default(), text }
    });
    blocks.collect()
}

/// Compares a block with its source file, and installs its program.
fn check_code(terminal: &mut Terminal, manifest: &toml::Table, block: &Block<'_>) {
    let package = manifest["package"]["name"].as_str().unwrap();
    let name = Path::new(block.file)
        .strip_prefix("src/bin")
        .map_or(package, |file| file.file_stem().unwrap().to_str().unwrap());
    let path = if block.file == "src/lib.rs" {
        format!("tests/pages/{name}.rs")
    } else {
        terminal.install(name);
        format!("src/bin/{name}.rs")
    };
    let source = read(&path);
    // The page leaves out the file's comment and its lint attribute.
    let code = source.splitn(3, "\n\n").last().unwrap();
    assert!(block.text == code, "the page differs from tests/manual/{path}; it must show:\n{code}");

    // `packaging/check` builds the page's own project, which also checks the features.
    let own: toml::Table = read("Cargo.toml").parse().unwrap();
    for dependency in dependencies(&own) {
        let is_used = code.contains(&format!("{}::", dependency.replace('-', "_")));
        assert!(!is_used || dependencies(manifest).contains(&dependency), "the page's Cargo.toml lacks {dependency}");
    }
}

fn dependencies(manifest: &toml::Table) -> Vec<&String> {
    let sections = ["dependencies", "dev-dependencies"].into_iter().filter_map(|name| manifest.get(name)?.as_table());
    sections.flat_map(toml::Table::keys).collect()
}

/// Runs the command in the first line of `step`, and compares its output with the other lines.
fn check_step(terminal: &mut Terminal, step: &str, address: &str) {
    let patience = if REPEATED.iter().any(|start| step.starts_with(start)) { PATIENCE } else { Duration::ZERO };
    let step = step.replace(SHOWN_ADDRESS, address);
    let (command, shown) = step.split_once('\n').unwrap_or((&step, ""));
    let mut printed = Ok(String::new());
    let as_shown = within(patience, || {
        printed = terminal.run(command);
        printed.as_ref().is_ok_and(|printed| is_as_shown(shown, printed)).then_some(())
    });
    assert!(as_shown.is_some(), "$ {command}\n{}\nthe page shows:\n{shown}", printed.unwrap_or_else(|failure| failure));
}

/// Compares output with the page's, in which `…` stands for any text within a line. Ignores empty lines at both ends.
fn is_as_shown(shown: &str, printed: &str) -> bool {
    let shown = shown.trim().lines();
    let printed = printed.trim().lines();
    shown.clone().count() == printed.clone().count()
        && shown.zip(printed).all(|(shown, printed)| match shown.split_once('…') {
            Some((start, end)) => printed.starts_with(start) && printed.ends_with(end),
            None => shown == printed,
        })
}
