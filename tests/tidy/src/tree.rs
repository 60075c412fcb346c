//! Reads the source tree.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use crate::source::Source;

/// Directories to skip, because they hold build output, version control data or editor files.
const FOREIGN_DIRECTORIES: [&str; 6] = ["target", ".git", ".venv", "__pycache__", ".idea", ".vscode"];

/// The suffixes of the files that the rules read.
const TEXT_ENDINGS: [&str; 4] = [".rs", ".toml", ".md", ".proto"];

/// The tree from which this test was built.
pub(crate) static TREE: LazyLock<Tree> = LazyLock::new(Tree::load);

/// The files of the tree, with paths relative to its root.
pub(crate) struct Tree {
    pub(crate) paths: Vec<String>,
    /// Path and contents of each text file.
    pub(crate) texts: Vec<(String, String)>,
    /// The Rust files.
    pub(crate) sources: Vec<Source>,
}

/// A crate's folder and its manifest.
pub(crate) struct Manifest {
    pub(crate) folder: String,
    pub(crate) table: toml::Table,
}

impl Manifest {
    pub(crate) fn parse(folder: &str, text: &str) -> Self {
        let table = text.parse().unwrap_or_else(|error| panic!("{folder}/Cargo.toml: {error}"));
        Self { folder: folder.to_owned(), table }
    }

    /// Returns the dependencies from all sections of the manifest, each with its section and its name.
    pub(crate) fn dependencies(&self) -> impl Iterator<Item = (&str, &str, &toml::Value)> {
        let targets = self.table.get("target").and_then(toml::Value::as_table);
        let per_target = targets.into_iter().flat_map(|targets| targets.values().filter_map(toml::Value::as_table));
        let sections = std::iter::once(&self.table).chain(per_target).flat_map(|table| {
            ["dependencies", "dev-dependencies", "build-dependencies"]
                .map(|kind| Some((kind, table.get(kind)?.as_table()?)))
        });
        sections
            .flatten()
            .flat_map(|(kind, section)| section.iter().map(move |(name, value)| (kind, name.as_str(), value)))
    }
}

impl Tree {
    fn load() -> Self {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the package is in tests/");
        let mut paths = Vec::new();
        walk(root, root, &mut paths);
        paths.sort();
        let texts = paths.iter().filter(|path| TEXT_ENDINGS.iter().any(|ending| path.ends_with(ending)));
        let read = |path: &String| (path.clone(), fs::read_to_string(root.join(path)).expect("it is text"));
        let texts: Vec<(String, String)> = texts.map(read).collect();
        let rust = texts.iter().filter(|(path, _)| path.ends_with(".rs"));
        let sources = rust.map(|(path, text)| Source::parse(path, text)).collect();
        Self { paths, texts, sources }
    }

    /// Returns the contents of a text file.
    pub(crate) fn text(&self, path: &str) -> &str {
        let found = self.texts.iter().find(|(known, _)| known == path);
        found.map_or_else(|| panic!("{path} does not exist"), |(_, text)| text)
    }

    /// Reads the manifests of all workspace members.
    pub(crate) fn manifests(&self) -> Vec<Manifest> {
        let root = Manifest::parse("", self.text("Cargo.toml"));
        let members = root.table["workspace"]["members"].as_array().expect("members are a list");
        let folders = members.iter().map(|member| member.as_str().expect("a member is a folder"));
        folders.map(|folder| Manifest::parse(folder, self.text(&format!("{folder}/Cargo.toml")))).collect()
    }
}

fn walk(root: &Path, dir: &Path, paths: &mut Vec<String>) {
    for entry in fs::read_dir(dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display())) {
        let path = entry.expect("the tree does not change while it is read").path();
        if !path.is_dir() {
            let relative = path.strip_prefix(root).expect("below the root");
            paths.push(relative.to_str().expect("names are UTF-8").to_owned());
        } else if !FOREIGN_DIRECTORIES.iter().any(|foreign| path.ends_with(foreign)) {
            walk(root, &path, paths);
        }
    }
}
