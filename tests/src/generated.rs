//! Checks that the generated documents match the code. `TIDELOG_UPDATE_DOCUMENTS=1` updates them.

mod configs;
mod dashboard;
mod errors;
mod metrics;
mod permissions;

use std::env;
use std::fs;
use std::path::Path;

/// Compares a file of the source tree with its expected contents, or updates it.
fn check(path: &str, expected: &str) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
    if env::var_os("TIDELOG_UPDATE_DOCUMENTS").is_some() {
        fs::write(&file, expected).expect("the source tree is writable");
        return;
    }
    let found = fs::read_to_string(&file).unwrap_or_default();
    let differs = found.lines().zip(expected.lines()).find(|(found, expected)| found != expected);
    let is_same = found == expected;
    assert!(is_same, "{path} is outdated; run `just documents`; first difference: {differs:?}");
}

/// Escapes characters that would end a table cell.
fn cell(text: &str) -> String {
    text.replace('|', "\\|")
}
