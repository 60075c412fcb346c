//! Separates the code of a Rust file from its comments and literals, and finds the lines of its tests.

use std::ops::Range;

use proc_macro2::{Delimiter, Span, TokenStream, TokenTree};

/// A Rust file.
pub(crate) struct Source {
    pub(crate) path: String,
    /// The code. Comments and literals are replaced by spaces, and line breaks remain.
    pub(crate) code: String,
    is_test_file: bool,
    /// Whether each line belongs to a test item.
    in_test: Vec<bool>,
}

/// Walks the tokens of a source file. Copies everything but comments and literals to `code`, and collects the byte
/// ranges of test items in `tests`.
struct Reader<'a> {
    text: &'a str,
    code: Vec<u8>,
    tests: Vec<Range<usize>>,
}

impl Source {
    pub(crate) fn parse(path: &str, text: &str) -> Self {
        let blank = text.bytes().map(|byte| if byte == b'\n' { byte } else { b' ' });
        let mut reader = Reader { text, code: blank.collect(), tests: Vec::new() };
        reader.read(text.parse().unwrap_or_else(|error| panic!("{path}: {error}")));
        let Reader { code, tests, .. } = reader;
        let code = String::from_utf8(code).expect("whole characters are blanked");
        let is_test_file = path.ends_with("tests.rs") || path.split('/').any(|folder| folder == "tests");
        let line_of = |at: usize| code[..at].matches('\n').count();
        let mut in_test = vec![false; code.lines().count()];
        tests.into_iter().for_each(|test| in_test[line_of(test.start)..=line_of(test.end - 1)].fill(true));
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

impl Reader<'_> {
    fn read(&mut self, tokens: TokenStream) {
        // The start of the current test item.
        let mut test: Option<usize> = None;
        for token in tokens {
            let range = token.span().byte_range();
            let ends_item = match token {
                TokenTree::Group(group) => {
                    let (open, close) = match group.delimiter() {
                        Delimiter::Parenthesis => ("(", ")"),
                        Delimiter::Brace => ("{", "}"),
                        Delimiter::Bracket => ("[", "]"),
                        Delimiter::None => ("", ""),
                    };
                    self.keep(group.span_open(), open);
                    self.keep(group.span_close(), close);
                    if &self.text[range.clone()] == "[cfg(test)]" {
                        test = Some(range.start);
                    }
                    self.read(group.stream());
                    group.delimiter() == Delimiter::Brace
                }
                TokenTree::Punct(punct) => {
                    self.keep(punct.span(), &punct.to_string());
                    punct.as_char() == ';'
                }
                TokenTree::Ident(ident) => {
                    self.keep(ident.span(), &ident.to_string());
                    false
                }
                TokenTree::Literal(_) => false,
            };
            if let Some(start) = test.take_if(|_| ends_item) {
                self.tests.push(start..range.end);
            }
        }
    }

    /// Copies a token to `code` if it matches the source text. This skips doc comments, which the lexer turns into
    /// `#[doc]` tokens that are not in the source.
    fn keep(&mut self, span: Span, token: &str) {
        let range = span.byte_range();
        if self.text[range.clone()] == *token {
            self.code[range].copy_from_slice(token.as_bytes());
        }
    }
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
