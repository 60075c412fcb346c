//! Limits the length of files. A longer file usually holds two topics that belong in separate files.

use super::source::Source;

/// Maximum number of lines in a file, not counting its tests.
const FILE_LINES_MAX: usize = 500;

/// The folders of generated code, which is exempt from the size limit.
pub(super) const GENERATED: [&str; 3] = ["proto/src/generated/", "raft/src/generated/", "server/src/generated/"];

/// Finds files above the limit.
pub(super) fn complaints(sources: &[Source]) -> Vec<String> {
    let written = sources.iter().filter(|source| !GENERATED.iter().any(|folder| source.path.starts_with(folder)));
    let counted = written.map(|source| (&source.path, source.lines_outside_tests().count()));
    let long = counted.filter(|(_, lines)| *lines > FILE_LINES_MAX);
    long.map(|(path, lines)| format!("{path}: {lines} lines without tests, at most {FILE_LINES_MAX} are allowed"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_file_is_found_without_counting_its_tests() {
        let long = "f();\n".repeat(FILE_LINES_MAX + 1);
        assert_eq!(complaints(&[Source::parse("log/src/x.rs", &long)]).len(), 1);
        let tested = format!("#[cfg(test)]\nmod tests {{\n{long}}}");
        assert_eq!(complaints(&[Source::parse("log/src/x.rs", &tested)]), [""; 0]);
    }
}
