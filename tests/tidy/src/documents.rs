//! Checks that documents match the code that they describe.

use std::collections::BTreeMap;

use crate::source::{Source, contains_words};

/// The index of the manual.
pub(crate) const INDEX: &str = "docs/README.md";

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
        let linked = links(text).map(|link| joined(folder(document), link));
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

/// Finds links whose fragment names no heading of the linked document.
pub(crate) fn dead_fragments(documents: &[&(String, String)]) -> Vec<String> {
    let anchors: BTreeMap<&str, Vec<String>> =
        documents.iter().map(|(path, text)| (path.as_str(), anchors(text))).collect();
    let mut complaints = Vec::new();
    for (document, text) in documents {
        for (file, fragment) in targets(text).filter_map(|target| target.split_once('#')) {
            let linked = if file.is_empty() { document.clone() } else { joined(folder(document), file) };
            if anchors.get(linked.as_str()).is_some_and(|anchors| !anchors.iter().any(|anchor| anchor == fragment)) {
                complaints.push(format!("{document}: {linked} has no heading for `#{fragment}`"));
            }
        }
    }
    complaints
}

/// Finds pages of the manual to which its index has no link.
pub(crate) fn not_indexed(index: &str, paths: &[String]) -> Vec<String> {
    let linked: Vec<String> = links(index).map(|link| joined(folder(INDEX), link)).collect();
    let pages = paths.iter().filter(|path| path.starts_with("docs/") && path.ends_with(".md") && *path != INDEX);
    pages.filter(|page| !linked.contains(page)).map(|page| format!("{INDEX}: no link leads to {page}")).collect()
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

/// Returns the targets of links within the tree.
fn targets(text: &str) -> impl Iterator<Item = &str> {
    let targets = text.split("](").skip(1).filter_map(|rest| rest.split_once(')').map(|(target, _)| target));
    targets.filter(|target| !target.contains("://"))
}

/// Returns the targets of links to other files of the tree, without their fragments.
fn links(text: &str) -> impl Iterator<Item = &str> {
    let files = targets(text).map(|target| target.split_once('#').map_or(target, |(file, _)| file));
    files.filter(|file| !file.is_empty())
}

/// Returns the fragments that lead to the headings of a document, as GitHub derives them: lower case, with hyphens for
/// spaces, without other punctuation, and with a number if a heading repeats.
fn anchors(text: &str) -> Vec<String> {
    let outside_fences = text.split("```").step_by(2).flat_map(str::lines);
    let headings = outside_fences.filter_map(|line| line.strip_prefix('#')?.trim_start_matches('#').strip_prefix(' '));
    let mut repeats: BTreeMap<String, usize> = BTreeMap::new();
    let mut anchors = Vec::new();
    for heading in headings {
        let mut anchor = heading.to_lowercase().replace(' ', "-");
        anchor.retain(|c| c.is_alphanumeric() || "-_".contains(c));
        let earlier = repeats.entry(anchor.clone()).or_default();
        anchors.push(if *earlier == 0 { anchor } else { format!("{anchor}-{earlier}") });
        *earlier += 1;
    }
    anchors
}

fn folder(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(folder, _)| folder)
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
