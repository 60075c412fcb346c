//! Limits the length of files. A longer file usually holds two topics that belong in separate files.

use crate::source::Source;

/// Maximum number of lines in a file, not counting its tests.
const FILE_LINES_MAX: usize = 500;

/// Finds files above the limit. Generated code is exempt.
pub(crate) fn complaints(sources: &[Source]) -> Vec<String> {
    let written = sources.iter().filter(|source| !source.path.contains("/generated/"));
    let counted = written.map(|source| (&source.path, source.lines_outside_tests().count()));
    let long = counted.filter(|(_, lines)| *lines > FILE_LINES_MAX);
    long.map(|(path, lines)| format!("{path}: {lines} lines without tests, at most {FILE_LINES_MAX} are allowed"))
        .collect()
}
