//! Checks that documents match the code that they describe.

use crate::source::{Source, contains_words};

/// Start of an invariant in `docs/internals/architecture.md`.
const INVARIANTS: &str = "## Invariants";

/// In an invariant, this text precedes the names of the types, assertions or tests that enforce the invariant.
const KEPT_BY: &str = "Kept by";

/// Finds references to missing files, both in relative links and in backticked paths.
pub(crate) fn dead_paths<'a>(
    documents: impl IntoIterator<Item = &'a (String, String)>,
    paths: &[String],
) -> Vec<String> {
    let mut complaints = Vec::new();
    for (document, text) in documents {
        let folder = document.rsplit_once('/').map_or("", |(folder, _)| folder);
        let linked = links(text).map(|link| joined(folder, link));
        let quoted = quoted(text).filter(|quoted| is_path(quoted, paths)).map(str::to_owned);
        for named in linked.chain(quoted) {
            let path = named.trim_end_matches('/');
            let exists = paths.iter().any(|known| known == path || known.starts_with(&format!("{path}/")));
            if !exists {
                complaints.push(format!("{document}: `{named}` does not exist"));
            }
        }
    }
    complaints
}

/// Finds documented invariants that name no enforcing code, or name code that does not exist.
pub(crate) fn unkept(architecture: &str, sources: &[Source]) -> Vec<String> {
    let mut complaints = Vec::new();
    // Joins wrapped lines of a list item.
    let joined = architecture.replace("\n  ", " ");
    let section = joined.split_once(INVARIANTS).expect("the page has a section of invariants").1;
    let section = section.lines().take_while(|line| !line.starts_with("## "));
    for invariant in section.filter(|line| line.starts_with("- ")) {
        let keepers: Vec<&str> =
            invariant.split_once(KEPT_BY).map_or(Vec::new(), |(_, keepers)| quoted(keepers).collect());
        if keepers.is_empty() {
            complaints
                .push(format!("docs/internals/architecture.md: no code is named for this invariant: {invariant}"));
        }
        for keeper in keepers {
            let known =
                |word: &str| sources.iter().any(|source| contains_words(&source.code, word) || source.path == word);
            if !keeper.split("::").all(known) {
                complaints.push(format!(
                    "docs/internals/architecture.md: `{keeper}` does not exist, but this invariant names it: {invariant}"
                ));
            }
        }
    }
    complaints
}

/// Returns all text in single backticks outside fenced blocks.
fn quoted(text: &str) -> impl Iterator<Item = &str> {
    let outside_fences = text.split("```").step_by(2);
    outside_fences.flat_map(|part| part.split('`').skip(1).step_by(2))
}

/// Returns the targets of links within the tree, without their fragments.
fn links(text: &str) -> impl Iterator<Item = &str> {
    let targets = text.split("](").skip(1).filter_map(|rest| rest.split_once(')').map(|(target, _)| target));
    let files = targets.map(|target| target.split_once('#').map_or(target, |(file, _)| file));
    files.filter(|file| !file.is_empty() && !file.contains("://"))
}

/// Resolves a relative link to a path within the tree.
fn joined(folder: &str, link: &str) -> String {
    let mut path: Vec<&str> = folder.split('/').filter(|name| !name.is_empty()).collect();
    for name in link.split('/') {
        match name {
            ".." => drop(path.pop()),
            name => path.push(name),
        }
    }
    path.join("/")
}

/// Returns whether quoted text looks like a path in the source tree: it starts with a known folder, and has no
/// placeholders.
fn is_path(quoted: &str, paths: &[String]) -> bool {
    let plain = quoted.chars().all(|c| c.is_ascii_alphanumeric() || "/_-.".contains(c));
    let first_folder = quoted.split_once('/').map(|(folder, _)| format!("{folder}/"));
    plain && first_folder.is_some_and(|folder| paths.iter().any(|known| known.starts_with(&folder)))
}
