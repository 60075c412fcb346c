//! Separates the code of a Rust file from its comments and literals, and finds the lines of its tests.

use std::ops::Range;

/// A Rust file.
pub(crate) struct Source {
    pub(crate) path: String,
    /// The code. Comments and literals are replaced by spaces, and line breaks remain.
    pub(crate) code: String,
    is_test_file: bool,
    /// Whether each line belongs to a test item.
    in_test: Vec<bool>,
}

impl Source {
    pub(crate) fn parse(path: &str, text: &str) -> Self {
        let code = without_comments_and_literals(text);
        let is_test_file = path.ends_with("tests.rs") || path.split('/').any(|folder| folder == "tests");
        let line_of = |at: usize| code[..at].matches('\n').count();
        let mut in_test = vec![false; code.lines().count()];
        test_items(&code).for_each(|test| in_test[line_of(test.start)..=line_of(test.end - 1)].fill(true));
        Self { path: path.to_owned(), code, is_test_file, in_test }
    }

    /// Returns the lines of code outside tests, with their 1-based line numbers.
    pub(crate) fn lines_outside_tests(&self) -> impl Iterator<Item = (usize, &str)> {
        self.lines_outside_test_items().filter(|_| !self.is_test_file)
    }

    /// Returns the lines of code that are not in a test item. Unlike `lines_outside_tests`, does not skip files that
    /// exist only for tests.
    pub(crate) fn lines_outside_test_items(&self) -> impl Iterator<Item = (usize, &str)> {
        self.lines().zip(&self.in_test).filter(|(_, in_test)| !**in_test).map(|(line, _)| line)
    }

    /// Returns all lines of code, with their 1-based line numbers.
    pub(crate) fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        (1..).zip(self.code.lines())
    }
}

/// Replaces comments and literals by spaces, and keeps line breaks.
fn without_comments_and_literals(text: &str) -> String {
    let (bytes, mut code, mut at) = (text.as_bytes(), text.as_bytes().to_vec(), 0);
    while at < bytes.len() {
        let len = if matches!(bytes[at], b'/' | b'"' | b'\'' | b'r') { skipped_len(&text[at..]) } else { None };
        for byte in &mut code[at..at + len.unwrap_or(0)] {
            *byte = if *byte == b'\n' { b'\n' } else { b' ' };
        }
        at += len.unwrap_or(1);
    }
    String::from_utf8(code).expect("whole characters are blanked")
}

/// Returns the length of the comment or literal with which `rest` starts.
fn skipped_len(rest: &str) -> Option<usize> {
    let through = |from: usize, end: &str| Some(from + rest[from..].find(end)? + end.len());
    match rest.as_bytes() {
        [b'/', b'/', ..] => through(2, "\n"),
        [b'/', b'*', ..] => through(2, "*/"),
        [b'r', after @ ..] => {
            let hashes = after.iter().take_while(|byte| **byte == b'#').count();
            (after.get(hashes) == Some(&b'"')).then(|| through(hashes + 2, &format!("\"{}", "#".repeat(hashes))))?
        }
        bytes @ [b'"', ..] => {
            let mut at = 1;
            while *bytes.get(at)? != b'"' {
                at += if bytes[at] == b'\\' { 2 } else { 1 };
            }
            Some(at + 1)
        }
        [b'\'', b'\\', ..] => through(3, "'"),
        // Without a closing quote after one character, this is a lifetime.
        [b'\'', ..] => rest.char_indices().nth(2).filter(|(_, third)| *third == '\'').map(|(at, _)| at + 1),
        _ => None,
    }
}

/// Returns the byte ranges of the items that are marked `#[cfg(test)]`.
fn test_items(code: &str) -> impl Iterator<Item = Range<usize>> {
    code.match_indices("#[cfg(test)]").filter_map(|(start, _)| {
        let mut depth = 0;
        let ends_item = |byte| {
            depth += i32::from(matches!(byte, b'(' | b'[' | b'{')) - i32::from(matches!(byte, b')' | b']' | b'}'));
            depth < 0 || depth == 0 && matches!(byte, b';' | b'}')
        };
        Some(start..start + code[start..].bytes().position(ends_item)? + 1)
    })
}

/// Returns whether a line contains `words` as whole words.
pub(crate) fn contains_words(line: &str, words: &str) -> bool {
    let part_of_word = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(words).any(|(at, found)| {
        let joined_before = words.starts_with(part_of_word) && line[..at].ends_with(part_of_word);
        let joined_after = words.ends_with(part_of_word) && line[at + found.len()..].starts_with(part_of_word);
        !joined_before && !joined_after
    })
}
