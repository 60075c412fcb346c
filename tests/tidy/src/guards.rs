//! Finds guards of `watch` channels that live longer than they seem to.
//!
//! `borrow` takes a read lock until the end of its statement. If that statement borrows the same channel again while a
//! sender waits, both threads deadlock.

use crate::source::Source;

/// Finds a borrow in the field of a struct literal, and one whose clone is passed on. Test code is exempt.
pub(crate) fn complaints(sources: &[Source]) -> Vec<String> {
    let is_product = |source: &&Source| ["client/", "raft/", "server/"].iter().any(|it| source.path.starts_with(it));
    let mut complaints = Vec::new();
    for source in sources.iter().filter(is_product) {
        for (line, code) in source.lines_outside_tests() {
            if is_in_field(code.trim()) || is_cloned_argument(code) {
                complaints.push(format!("{}:{line}: holds a watch's lock; bind the value first", source.path));
            }
        }
    }
    complaints
}

fn is_in_field(code: &str) -> bool {
    let Some((name, value)) = code.split_once(": ") else { return false };
    name.chars().all(is_of_name) && value.contains(".borrow()") && value.ends_with(',')
}

fn is_cloned_argument(code: &str) -> bool {
    let Some((before, _)) = code.split_once(".borrow().clone()") else { return false };
    before.replace("()", "").trim_end_matches(|it| is_of_name(it) || it == '.').ends_with('&')
}

fn is_of_name(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

#[test]
fn only_guards_that_outlive_their_use_are_found() {
    let text = "high_watermark: group.high_watermark().borrow().get(),
        let all = reachable(&node.state().borrow().clone(), access);
        let state = node.state().borrow().clone();
        let end: u64 = group.high_watermark().borrow().get();";
    assert_eq!(complaints(&[Source::parse("server/src/a.rs", text)]).len(), 2);
}
