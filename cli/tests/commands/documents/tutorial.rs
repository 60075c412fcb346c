//! Runs the tutorial as printed, and compares the output that it shows.

use std::time::Duration;

use tidelog_testkit::{PATIENCE, within};

use super::{User, document};
use crate::dev_cluster::DevCluster;
use crate::shell::Run;

/// Commands that show a state which follows shortly after the previous step. A reader is slower than this test.
const REPEATED: [&str; 4] = [" describe ", " list", "queue records ", "cluster health |"];

/// Returns each command of the console blocks, with the lines of its output.
fn steps(text: &str) -> Vec<(String, Vec<&str>)> {
    let mut steps: Vec<(String, Vec<&str>)> = Vec::new();
    for line in text.split("```console\n").skip(1).flat_map(|rest| rest.split("```").next().unwrap().lines()) {
        match (line.strip_prefix("$ "), line.strip_prefix("> "), steps.last_mut()) {
            (Some(command), ..) => steps.push((command.to_owned(), Vec::new())),
            (_, Some(more), Some((command, _))) => command.extend(["\n", more]),
            (.., last) => last.unwrap().1.push(line),
        }
    }
    steps
}

/// Compares a line with the tutorial's, in which `…` stands for any text. Ignores ports and the widths of columns.
fn matches(shown: &str, printed: &str) -> bool {
    let [shown, printed] = [shown, printed].map(|line| {
        let words = line.split_whitespace().map(|word| if word.contains("127.0.0.1:") { "ADDRESS" } else { word });
        words.collect::<Vec<_>>().join(" ")
    });
    shown.split_once('…').map_or(shown == printed, |(start, end)| printed.starts_with(start) && printed.ends_with(end))
}

#[test]
fn the_tutorial_prints_what_it_shows() {
    // The tutorial's `dev up` starts these brokers again, on their free ports.
    let cluster = DevCluster::up(3);
    cluster.done("dev down");
    follow(&User::new(cluster.home.path(), Vec::new()), "docs/start/tutorial.md");
}

/// Runs the console blocks of a document, and compares their output.
pub(super) fn follow(user: &User<'_>, path: &str) {
    let text = document(path);
    assert!(steps(&text).len() > 5, "{path}");
    follow_part(user, path, &text);
}

/// Like [`follow`], for a part of the document.
pub(super) fn follow_part(user: &User<'_>, path: &str, text: &str) {
    let steps = steps(text);
    assert!(!steps.is_empty(), "{path}");
    for (command, shown) in steps {
        let line = format!("exec 2>&1; {}", user.replaced(&command).replacen("tidelog ", "timeout 120 tidelog ", 1));
        let patience = if REPEATED.iter().any(|part| command.contains(part)) { PATIENCE } else { Duration::ZERO };
        let mut printed = String::new();
        let as_shown = within(patience, || {
            let run = Run::of(&mut user.shell(&line));
            printed = run.stdout;
            let is_same = printed.lines().count() == shown.len()
                && shown.iter().zip(printed.lines()).all(|(shown, printed)| matches(shown, printed));
            (run.code == 0 && is_same).then_some(())
        });
        assert!(as_shown.is_some(), "$ {command}\n{printed}\n{path} shows:\n{}", shown.join("\n"));
    }
}
