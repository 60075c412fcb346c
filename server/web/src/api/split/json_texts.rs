//! Finds the JSON texts in a body. Checks their syntax but not their encoding, so that an invalid byte makes only its
//! own text invalid.

use serde::de::IgnoredAny;

use crate::failure::{Result, invalid};

/// The lines of a body, of which some may be malformed. A text that has several lines keeps them together.
pub(super) struct Lines<'a> {
    rest: &'a [u8],
    line_end: u8,
    /// How much of `rest` a malformed text has reached into. A text that starts there must end within its line, or the
    /// time to read a body would be quadratic.
    reached: usize,
    /// The indentation of the previous malformed line, until a line that is no deeper.
    malformed_indent: Option<usize>,
}

impl<'a> Lines<'a> {
    pub(super) const fn new(body: &'a [u8], line_end: u8) -> Self {
        Self { rest: body, line_end, reached: 0, malformed_indent: None }
    }

    /// Returns the length of the first line of `bytes`, with its end.
    fn line_len(&self, bytes: &[u8]) -> usize {
        bytes.iter().position(|byte| *byte == self.line_end).map_or(bytes.len(), |place| place + 1)
    }

    /// Returns the length of the whole lines that the first texts of `bytes` take.
    fn valid_len(&self, bytes: &[u8]) -> serde_json::Result<usize> {
        let mut series = serde_json::Deserializer::from_slice(bytes).into_iter::<IgnoredAny>();
        while series.next().transpose()?.is_some() {
            let after = &bytes[series.byte_offset()..];
            let space = &after[..after.len() - after.trim_ascii_start().len()];
            if space.contains(&self.line_end) {
                return Ok(series.byte_offset() + self.line_len(space));
            }
        }
        Ok(bytes.len())
    }

    fn check_first(&mut self, line: &[u8]) -> Result<usize> {
        let content = line.trim_ascii_start();
        let indent = line.len() - content.len();
        if content.is_empty() {
            return Ok(line.len());
        }
        // A part of a malformed text may be valid by itself, but is not a value.
        if self.malformed_indent.is_some_and(|outer| indent > outer) {
            return Err(invalid("the line continues one that is not valid JSON"));
        }
        let bytes = if self.reached >= line.len() { line } else { self.rest };
        let checked = self.valid_len(bytes);
        self.malformed_indent = checked.is_err().then_some(indent);
        checked.map_err(|error| {
            let earlier_lines = bytes.split_inclusive(|byte| *byte == b'\n').take(error.line().saturating_sub(1));
            self.reached = self.reached.max(earlier_lines.map(<[u8]>::len).sum::<usize>() + error.column());
            invalid("the line is not valid JSON")
        })
    }
}

impl<'a> Iterator for Lines<'a> {
    /// Lines, and whether they are valid.
    type Item = (&'a [u8], Result<()>);

    fn next(&mut self) -> Option<Self::Item> {
        self.rest = super::without_bom(self.rest);
        if self.rest.is_empty() {
            return None;
        }
        let line = &self.rest[..self.line_len(self.rest)];
        let checked = self.check_first(line);
        let (taken, rest) = self.rest.split_at(*checked.as_ref().unwrap_or(&line.len()));
        self.rest = rest;
        self.reached = self.reached.saturating_sub(taken.len());
        Some((taken, checked.map(drop)))
    }
}

/// Returns each text of a series, with its position. Texts need no separator, because `curl -d` removes line breaks.
pub(super) fn texts(bytes: &[u8]) -> impl Iterator<Item = serde_json::Result<(usize, &[u8])>> {
    let mut series = serde_json::Deserializer::from_slice(bytes).into_iter::<IgnoredAny>();
    std::iter::from_fn(move || {
        let previous_end = series.byte_offset();
        Some(series.next()?.map(|_| {
            let text = bytes[previous_end..series.byte_offset()].trim_ascii_start();
            (series.byte_offset() - text.len(), text)
        }))
    })
}

/// Returns the items of a valid array one by one. A list of them could take eight times the memory of the body.
pub(super) fn array_items(array: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = array;
    std::iter::from_fn(move || {
        let [b'[' | b',', after @ ..] = rest.trim_ascii_start() else { return None };
        let (start, item) = texts(after).next()?.ok()?;
        rest = &after[start + item.len()..];
        Some(item)
    })
}
