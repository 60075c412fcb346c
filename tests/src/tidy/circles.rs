//! Finds import cycles of more than two files. Two files may import each other: a module and its submodule, or two
//! closely related modules.

use std::collections::{BTreeMap, BTreeSet};

use super::source::{Source, contains_words};

/// The folders of the checked crates. To check another crate, add its folder.
pub(super) const CHECKED: [&str; 5] = ["tests", "tests/checker", "tests/prove", "tests/simulation", "tests/fuzz"];

/// Maximum number of files in an import cycle.
const CIRCLE_MAX: usize = 2;

/// The maximum number of re-exports that are followed to find where an item is defined.
const EXPORTS_MAX: u32 = 8;

#[derive(Default)]
struct Module {
    /// Maps each name that the module imports or re-exports to the segments of its Rust path.
    imports: BTreeMap<String, Vec<String>>,
    /// The Rust paths that the module's code refers to, split at `::`.
    paths: Vec<Vec<String>>,
}

/// The modules, keyed by file path without `.rs`. The key of a crate root is its folder.
type Modules<'a> = BTreeMap<&'a str, Module>;

/// Finds import cycles of more than two files in these crates.
pub(super) fn complaints(sources: &[Source], crates: &[&str]) -> Vec<String> {
    let mut modules = Modules::new();
    let is_checked = |path: &str| crates.iter().any(|folder| path.starts_with(&format!("{folder}/src/")));
    for source in sources.iter().filter(|source| is_checked(&source.path) && !source.path.ends_with("tests.rs")) {
        let name = source.path.trim_end_matches(".rs").trim_end_matches("/main").trim_end_matches("/lib");
        let code: Vec<&str> = source.lines_outside_test_items().map(|(_, line)| line).collect();
        modules.entry(name).or_default().read(&code.join("\n"));
    }
    let imported = modules.iter().map(|(from, module)| {
        let found = module.paths.iter().filter_map(|path| item_module(&modules, from, path, 0));
        (*from, found.filter(|to| to != from).collect())
    });
    let imported: BTreeMap<&str, BTreeSet<&str>> = imported.collect();
    let reachable = modules.keys().map(|from| {
        let (mut found, mut left) = (BTreeSet::new(), vec![*from]);
        while let Some(next) = left.pop() {
            left.extend(imported[next].iter().filter(|to| found.insert(**to)));
        }
        (*from, found)
    });
    let reachable: BTreeMap<&str, BTreeSet<&str>> = reachable.collect();
    let circles = modules.keys().map(|of| {
        let circle = reachable[of].iter().copied().filter(|other| reachable[other].contains(of));
        circle.collect::<Vec<&str>>()
    });
    let circles: BTreeSet<Vec<&str>> = circles.filter(|circle| circle.len() > CIRCLE_MAX).collect();
    circles.iter().map(|circle| format!("files import each other in a circle: {}", circle.join(", "))).collect()
}

/// Resolves a Rust path that is used in the module `from`, and returns the module that defines the item. Returns `None`
/// if the path leads to another crate or names a module.
fn item_module<'a>(modules: &Modules<'a>, from: &str, path: &[String], exports: u32) -> Option<&'a str> {
    let known = |name: &str| modules.get_key_value(name).map(|(name, _)| *name);
    let parent = |of: &&str| of.rsplit_once('/').and_then(|(parent, _)| known(parent));
    let mut at = known(from)?;
    for (place, name) in path.iter().enumerate() {
        at = match (name.as_str(), known(&format!("{at}/{name}"))) {
            ("crate", _) => std::iter::successors(Some(at), parent).last()?,
            ("super", _) => parent(&at)?,
            ("self", _) => at,
            (_, Some(child)) => child,
            (_, None) => {
                let Some(import) = modules[at].imports.get(name).filter(|_| exports < EXPORTS_MAX) else {
                    return (place > 0).then_some(at);
                };
                return item_module(modules, at, &[&import[..], &path[place + 1..]].concat(), exports + 1);
            }
        };
    }
    None
}

impl Module {
    fn read(&mut self, code: &str) {
        let (mut uses, mut rest) = (Vec::new(), String::new());
        for statement in code.split(';') {
            let is_tree = |tree: &str| tree.chars().all(|c| c.is_alphanumeric() || "_:{},* \n".contains(c));
            let import = statement.rsplit_once("use ").filter(|(_, tree)| is_tree(tree));
            let (before, tree) = import.unwrap_or((statement, ""));
            let is_exported = before.trim_end().ends_with("pub") || before.trim_end().ends_with(')');
            uses.extend(leaves(tree).into_iter().map(|(name, path)| (name, path, is_exported)));
            rest.extend([before, ";"]);
        }
        let paths =
            rest.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':').filter(|word| word.contains("::"));
        self.paths.extend(paths.map(|path| path.split("::").map(str::to_owned).collect()));
        for (name, path, is_exported) in uses {
            // A re-export counts as an import only if the file also uses the item.
            if !is_exported || contains_words(&rest, &name) {
                self.paths.push(path.clone());
            }
            self.imports.insert(name, path);
        }
    }
}

/// Returns the names that a `use` tree introduces, with their paths.
fn leaves(tree: &str) -> Vec<(String, Vec<String>)> {
    let marks = ["{", "}", ","];
    let spaced = marks.iter().fold(tree.replace("::", " "), |tree, mark| tree.replace(mark, &format!(" {mark} ")));
    let (mut leaves, mut path, mut starts) = (Vec::new(), Vec::new(), vec![0]);
    for word in spaced.split_whitespace().chain([","]) {
        if word == "{" {
            starts.push(path.len());
        } else if !marks.contains(&word) {
            path.push(word);
        } else {
            match path.as_slice() {
                path if path.len() == starts[starts.len() - 1] => {}
                [path @ .., "as", name] => leaves.push((*name, path.to_vec())),
                [path @ .., "self"] => leaves.push((path[path.len() - 1], path.to_vec())),
                path => leaves.push((path[path.len() - 1], path.to_vec())),
            }
            starts.truncate(starts.len() - usize::from(word == "}"));
            path.truncate(starts[starts.len() - 1]);
        }
    }
    leaves.into_iter().map(|(name, path)| (name.to_owned(), path.into_iter().map(str::to_owned).collect())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complaints_about(files: &[(&str, &str)]) -> Vec<String> {
        let files = files.iter().chain(&[("lib", "")]);
        let sources = files.map(|(name, text)| Source::parse(&format!("a/src/{name}.rs"), text));
        complaints(&sources.collect::<Vec<_>>(), &["a"])
    }

    #[test]
    fn a_circle_of_three_files_is_found() {
        let one = ("one", "use crate::two::{Two, x::Y as Z};");
        let two = ("two", "use super::three;\nfn f() { three::g(); }");
        let expected = "files import each other in a circle: a/src/one, a/src/three, a/src/two";
        assert_eq!(complaints_about(&[one, two, ("three", "fn g() { crate::one::h(); }")]), [expected]);
        assert_eq!(complaints_about(&[one, two, ("three", "fn g() { crate::two::h(); }")]), [""; 0]);
        let in_test = "fn g() {}\n#[cfg(test)]\nmod tests {\n    use crate::one::h;\n}";
        assert_eq!(complaints_about(&[one, two, ("three", in_test)]), [""; 0]);
    }

    #[test]
    fn an_exported_item_belongs_to_its_own_file() {
        let root = ("lib", "mod one;\nmod two;\npub use one::One;\npub use two::{Two, Other};");
        let (one, two) = (("one", "use crate::Two;\npub struct One;"), ("two", "pub struct Two;"));
        assert_eq!(complaints_about(&[root, one, two]), [""; 0]);
        let (two, three) = (("two", "use crate::three::Three;"), ("three", "use crate::One;"));
        assert_eq!(complaints_about(&[root, one, two, three]).len(), 1);
    }
}
