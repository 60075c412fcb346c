//! Compares today's names with those of the last release, in `tests/compat/names.txt`.
//!
//! Each line of that list starts with the kind of its name. `tests/compat/README.md` says when a line may go.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;

/// Checks that every listed name of a kind still exists: in `found`, or in another form that `is_kept` accepts.
///
/// With `TIDELOG_ADD_PROMISES=1`, first adds `found` to the list.
#[track_caller]
pub(crate) fn check(kind: &str, found: &BTreeSet<String>, is_kept: impl Fn(&str) -> bool) {
    let mut folders = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    let path = folders.find_map(|folder| Some(folder.join("tests/compat/names.txt")).filter(|path| path.exists()));
    let path = path.expect("the list is in the source tree");
    // The tests of other kinds may add their names at the same time.
    let lock = File::open(&path).expect("the list is readable");
    lock.lock().expect("the list can be locked");
    let text = fs::read_to_string(&path).expect("the list is text");
    let mut lines: BTreeSet<String> = text.lines().map(str::to_owned).collect();
    if std::env::var_os("TIDELOG_ADD_PROMISES").is_some() {
        lines.extend(found.iter().map(|name| format!("{kind} {name}")));
        let all: String = lines.iter().map(|line| format!("{line}\n")).collect();
        fs::write(&path, all).expect("the source tree is writable");
    }
    drop(lock);

    let promised: Vec<&str> = lines.iter().filter_map(|line| line.strip_prefix(kind)?.strip_prefix(' ')).collect();
    assert!(!promised.is_empty(), "tests/compat/names.txt has no name of the kind {kind}");
    let broken: Vec<&str> = promised.into_iter().filter(|name| !found.contains(*name) && !is_kept(name)).collect();
    assert!(
        broken.is_empty(),
        "these names of the kind {kind} no longer exist; restore them, or write their upgrade step in CHANGELOG.md and \
         remove them from tests/compat/names.txt: {broken:#?}"
    );
}
