//! Checks that the source tree has no markers of unfinished work, and no paths that are specific to one developer's
//! machine.

use super::source::contains_words;

/// Markers of unfinished work in comments. Macros with the same purpose are left to clippy. The strings are split, so
/// that this list does not match itself.
const MARKS: [&str; 3] = [concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X")];

/// Prefixes of paths that are specific to one developer's machine.
const MACHINE_PATHS: [&str; 4] =
    [concat!("/wo", "rk/"), concat!("/ho", "me/"), concat!("/ro", "ot/"), concat!("/tmp/ta", "rget")];

/// An attribute that disables a test without a reason.
const DISABLED: &str = concat!("#[ig", "nore]");

/// Finds unfinished work, disabled tests and machine paths in all texts.
pub(super) fn complaints(texts: &[(String, String)]) -> Vec<String> {
    let mut complaints = Vec::new();
    for (path, text) in texts {
        for (line, content) in text.lines().enumerate() {
            let line = line + 1;
            for mark in MARKS.iter().filter(|mark| contains_words(content, mark)) {
                complaints.push(format!("{path}:{line}: {mark}"));
            }
            for machine in MACHINE_PATHS.iter().filter(|machine| content.contains(*machine)) {
                complaints.push(format!("{path}:{line}: the path {machine} exists on a single machine"));
            }
            if content.contains(DISABLED) {
                complaints.push(format!("{path}:{line}: a test is disabled without a reason"));
            }
        }
    }
    complaints
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfinished_work_disabled_tests_and_machine_paths_are_found() {
        for bad in MARKS.iter().chain(&MACHINE_PATHS).chain([&DISABLED]) {
            let text = format!("fine\nnot {bad}\n");
            assert_eq!(complaints(&[("x.rs".to_owned(), text)]).len(), 1, "{bad}");
        }
    }
}
