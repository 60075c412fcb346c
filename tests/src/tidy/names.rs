//! Checks that file names describe their contents. A file with a vague name tends to collect unrelated code.

/// Vague words that are not allowed in any part of a name.
const EMPTY_WORDS: [&str; 7] = ["util", "utils", "helper", "helpers", "common", "manager", "managers"];

/// Vague words that are not allowed as a whole name.
const EMPTY_NAMES: [&str; 2] = ["data", "info"];

/// Finds Rust files and folders with vague names, as listed in `EMPTY_WORDS` and `EMPTY_NAMES`.
pub(super) fn complaints(paths: &[String]) -> Vec<String> {
    let empty = |path: &&String| {
        let mut names = path.trim_end_matches(".rs").split('/');
        names.any(|name| EMPTY_NAMES.contains(&name) || name.split(['_', '-']).any(|word| EMPTY_WORDS.contains(&word)))
    };
    let rust = paths.iter().filter(|path| path.ends_with(".rs"));
    rust.filter(empty).map(|path| format!("{path}: the name does not describe the contents")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vague_names_are_found() {
        for path in ["log/src/util.rs", "log/src/segment_helpers.rs", "log/src/common/x.rs", "log/src/data.rs"] {
            assert_eq!(complaints(&[path.to_owned()]).len(), 1, "{path}");
        }
        assert_eq!(complaints(&["log/src/data_dir.rs".to_owned(), "docs/data.md".to_owned()]), [""; 0]);
    }
}
