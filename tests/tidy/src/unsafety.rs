//! Allows `unsafe` in one file only. All other crates forbid it.

use crate::source::{Source, contains_words};

/// The file that may use `unsafe`.
const UNSAFE_FILE: &str = "log/src/mapped_file.rs";

/// The root of the crate with `UNSAFE_FILE`. It uses `deny(unsafe_code)`, because `forbid` allows no exception.
const UNSAFE_CRATE_ROOT: &str = "log/src/lib.rs";

/// Finds `unsafe` in other files, and crate roots that would allow it.
pub(crate) fn complaints(sources: &[Source]) -> Vec<String> {
    let mut complaints = Vec::new();
    for source in sources {
        let path = &source.path;
        for (line, code) in source.lines() {
            if path != UNSAFE_FILE && contains_words(code, "unsafe") {
                complaints.push(format!("{path}:{line}: unsafe is allowed only in {UNSAFE_FILE}"));
            }
            if path != UNSAFE_FILE && code.contains("allow(unsafe_code") {
                complaints.push(format!("{path}:{line}: allows unsafe code"));
            }
        }
        let ban = if path == UNSAFE_CRATE_ROOT { "#![deny(unsafe_code)]" } else { "#![forbid(unsafe_code)]" };
        if is_crate_root(path) && !source.code.contains(ban) {
            complaints.push(format!("{path}: {ban} is missing"));
        }
    }
    complaints
}

/// Returns whether a file is the root of a library, a binary, a benchmark or an example. Fuzz targets are left out: the
/// fuzzing engine's macro exports a symbol, and exporting one counts as unsafe.
fn is_crate_root(path: &str) -> bool {
    let in_root_folder = path
        .rsplit_once('/')
        .is_some_and(|(folder, _)| ["/benches", "/examples", "/bin"].iter().any(|root| folder.ends_with(root)));
    in_root_folder || path.ends_with("src/lib.rs") || path.ends_with("src/main.rs")
}
