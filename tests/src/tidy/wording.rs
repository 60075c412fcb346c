//! Rejects words that `CONTRIBUTING.md` rules out in comments and messages.

use super::size::GENERATED;
use super::source::Source;

/// The paths that are exempt from this check: generated code, released examples, and this file.
const LEFT_OUT: [&str; 3] = [GENERATED[0], "tests/compat/examples/", "tests/src/tidy/wording.rs"];

/// Forbidden words and two-word phrases.
const WORDS: &str = "who|whoever|whom|somebody|nobody|anybody|everybody|anew|mend|mended|goes on|is told";

/// Prefixes that a doc comment must not start with.
const DOC_STARTS: [&str; 4] = ["/// Gives ", "/// Tells ", "//! Gives ", "//! Tells "];

/// Lists each use of a forbidden word, with its line number.
pub(super) fn complaints(sources: &[Source]) -> Vec<String> {
    let written = sources.iter().filter(|source| !LEFT_OUT.iter().any(|path| source.path.starts_with(path)));
    written.flat_map(source_complaints).collect()
}

fn source_complaints(source: &Source) -> Vec<String> {
    let mut complaints = Vec::new();
    for (number, line) in (1..).zip(source.prose.lines()) {
        let lowercase = line.to_lowercase();
        let words = lowercase.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty());
        let words: Vec<&str> = words.collect();
        let pairs = words.windows(2).map(|pair| pair.join(" "));
        let all = words.iter().map(|word| (*word).to_owned()).chain(pairs);
        let found = all.filter(|words| WORDS.split('|').any(|word| word == words));
        let starts = DOC_STARTS.iter().filter(|start| line.trim_start().starts_with(**start));
        let found = found.chain(starts.map(|start| start.trim_end().to_owned()));
        complaints.extend(found.map(|found| format!("{}:{number}: CONTRIBUTING.md rules out: {found}", source.path)));
    }
    complaints
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ruled_out_words_are_found_in_comments_and_literals_only() {
        let count = |path: &str, text: &str| complaints(&[Source::parse(path, text)]).len();
        assert_eq!(count("log/src/x.rs", "/// Gives nothing to whoever asks.\nlet s = \"Who goes on?\";"), 4);
        assert_eq!(count("log/src/x.rs", "// The whole log gives way.\nlet who = nobody();"), 0);
        assert_eq!(count("proto/src/generated/x.rs", "// who"), 0);
    }
}
