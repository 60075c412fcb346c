//! Finds import cycles between the top-level modules of a crate, and between sibling folders at any depth. A module and
//! its submodules count as one. The crate root and test code are left out.

use std::collections::{BTreeMap, BTreeSet};

use crate::source::{Source, contains_words};

/// The maximum number of re-exports that are followed to find where an item is defined.
const EXPORTS_MAX: u32 = 8;

#[derive(Default)]
struct Module {
    /// The names of the submodules.
    children: BTreeSet<String>,
    /// Maps each name that the module imports or re-exports to the segments of its Rust path.
    imports: BTreeMap<String, Vec<String>>,
    /// The Rust paths that the module's code refers to, split at `::`.
    paths: Vec<Vec<String>>,
}

/// The modules, keyed by file path without `.rs`. The key of a crate root is its folder.
type Modules<'a> = BTreeMap<&'a str, Module>;

/// Finds the cycles in all crates.
pub(crate) fn complaints(sources: &[Source]) -> Vec<String> {
    let mut modules = Modules::new();
    let is_test = |name: &str| name == "tests" || name.ends_with("_tests");
    for source in sources {
        let name = source.path.trim_end_matches(".rs");
        if name.split_once("/src/").is_some_and(|(_, inside)| !inside.split('/').any(is_test)) {
            let name = name.strip_suffix("/main").or(name.strip_suffix("/lib")).unwrap_or(name);
            let code: Vec<&str> = source.lines_outside_test_items().map(|(_, line)| line).collect();
            modules.entry(name).or_default().read(&code.join("\n"));
        }
    }
    let roots = sources.iter().filter_map(|it| it.path.strip_suffix("/main.rs").or(it.path.strip_suffix("/lib.rs")));
    let roots: BTreeSet<&str> = roots.collect();
    let folders: BTreeSet<&str> = modules.keys().filter_map(|name| folder(name)).collect();
    let is_folder = |module: &str| folders.contains(module);
    let mut imported: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (name, module) in &modules {
        let own = lineage(&modules, &roots, name);
        for used in module.paths.iter().filter_map(|path| item_module(&modules, &roots, name, path, 0)) {
            let siblings =
                own.iter().zip(lineage(&modules, &roots, used)).enumerate().find(|(_, (from, to))| *from != to);
            if let Some((depth, (from, to))) = siblings
                && (depth == 0 || is_folder(from) && is_folder(to))
            {
                imported.entry(from).or_default().insert(to);
                imported.entry(to).or_default();
            }
        }
    }
    let reachable = imported.keys().map(|from| {
        let (mut found, mut left) = (BTreeSet::new(), vec![*from]);
        while let Some(next) = left.pop() {
            left.extend(imported.get(next).into_iter().flatten().filter(|to| found.insert(**to)));
        }
        (*from, found)
    });
    let reachable: BTreeMap<&str, BTreeSet<&str>> = reachable.collect();
    let circles = imported.keys().map(|of| {
        let circle = reachable[of].iter().copied().filter(|other| reachable[other].contains(of));
        circle.collect::<Vec<&str>>()
    });
    let circles: BTreeSet<Vec<&str>> = circles.filter(|circle| !circle.is_empty()).collect();
    circles.iter().map(|circle| format!("modules import each other in a circle: {}", circle.join(", "))).collect()
}

/// Returns a module after its ancestors, from the top-level module on. Returns nothing for a crate root, and for a
/// module that only test code declares.
fn lineage<'a>(modules: &Modules<'_>, roots: &BTreeSet<&str>, mut module: &'a str) -> Vec<&'a str> {
    let mut lineage = Vec::new();
    while !roots.contains(module) {
        let Some((parent, name)) = module.rsplit_once('/') else { return Vec::new() };
        if modules.get(parent).is_some_and(|parent| !parent.children.contains(name)) {
            return Vec::new();
        }
        lineage.insert(0, module);
        module = parent;
    }
    lineage
}

fn folder(of: &str) -> Option<&str> {
    of.rsplit_once('/').map(|(folder, _)| folder)
}

/// Resolves a Rust path that is used in the module `from`, and returns the module that defines the item. Returns `None`
/// if the path leads to another crate.
fn item_module<'a>(
    modules: &Modules<'a>,
    roots: &BTreeSet<&str>,
    from: &str,
    path: &[String],
    exports: u32,
) -> Option<&'a str> {
    let known = |name: &str| modules.get_key_value(name).map(|(name, _)| *name);
    let parent = |of: &&str| folder(of).and_then(known);
    let mut at = known(from)?;
    for (place, name) in path.iter().enumerate() {
        at = match (name.as_str(), known(&format!("{at}/{name}"))) {
            ("crate", _) => std::iter::successors(Some(at), parent).find(|it| roots.contains(it))?,
            ("super", _) => parent(&at)?,
            ("self", _) => at,
            (_, Some(child)) => child,
            (_, None) => {
                let Some(import) = modules[at].imports.get(name).filter(|_| exports < EXPORTS_MAX) else {
                    return (place > 0).then_some(at);
                };
                return item_module(modules, roots, at, &[&import[..], &path[place + 1..]].concat(), exports + 1);
            }
        };
    }
    Some(at)
}

impl Module {
    fn read(&mut self, code: &str) {
        let (mut uses, mut rest) = (Vec::new(), String::new());
        for statement in code.split(';') {
            self.children.extend(statement.rsplit_once("mod ").map(|(_, name)| name.to_owned()));
            let is_word = |c: char| c.is_alphanumeric() || c == '_';
            let is_tree = |tree: &str| tree.chars().all(|c| c.is_alphanumeric() || "_:{},* \n".contains(c));
            let import =
                statement.rsplit_once("use ").filter(|(before, tree)| !before.ends_with(is_word) && is_tree(tree));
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
