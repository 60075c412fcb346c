//! Parses rows of CSV, with quoted fields, and detects their separator.

use std::cmp::Reverse;

use csv_core::{ReadRecordResult, Reader, ReaderBuilder};

/// Maximum number of fields in a row, far more than real tables have.
const FIELDS_MAX: usize = 4096;

/// Parses rows from an input that arrives in pieces.
#[derive(Clone, Debug)]
pub struct CsvRows {
    /// The field separator; `None` if it is to be detected from the first row.
    separator: Option<u8>,
    /// Whether the first row names the columns. Only then is `|` detected, because it is common in other text.
    has_names: bool,
    /// The CSV reader, created at the first row. Do not clone `CsvRows` after that: a cloned reader reads nothing.
    reader: Option<Box<Reader>>,
    /// The fields of the unfinished row, concatenated without separators. `ends` holds the position where each field
    /// ends.
    text: Vec<u8>,
    ends: Vec<usize>,
    text_length: usize,
    field_count: usize,
    last: u8,
}

/// The result of parsing a piece of input.
#[derive(Debug, PartialEq, Eq)]
pub enum CsvStep {
    Row(Vec<Vec<u8>>),
    /// The row is not complete yet.
    More,
    End,
    /// The row has more than `FIELDS_MAX` fields.
    TooWide,
    /// The input ends within a quoted field.
    OpenQuote,
    /// The first row has these two separators equally often.
    Ambiguous([u8; 2]),
}

impl CsvRows {
    /// Creates a parser. If `separator` is `None`, the parser detects the separator from the first row.
    pub fn new(separator: Option<u8>, has_names: bool) -> Self {
        Self {
            separator,
            has_names,
            reader: None,
            text: vec![0; 4096],
            ends: vec![0; 64],
            text_length: 0,
            field_count: 0,
            last: 0,
        }
    }

    /// Parses the next row; also returns how many bytes of `input` it consumed. `is_last` means that nothing follows
    /// `input`.
    pub fn next(&mut self, input: &[u8], is_last: bool) -> (CsvStep, usize) {
        let reader = match &mut self.reader {
            _ if input.is_empty() && !is_last => return (CsvStep::More, 0),
            Some(reader) => reader,
            None if self.separator.is_none() && !is_last && !input.contains(&b'\n') => return (CsvStep::More, 0),
            None => {
                let separator = match self.separator.map_or_else(|| separator_of(input, self.has_names), Ok) {
                    Ok(separator) => *self.separator.insert(separator),
                    Err(both) => return (CsvStep::Ambiguous(both), 0),
                };
                self.reader.insert(Box::new(ReaderBuilder::new().delimiter(separator).build()))
            }
        };
        let mut taken = 0;
        loop {
            let (text, ends) = (&mut self.text[self.text_length..], &mut self.ends[self.field_count..]);
            let (result, read, written, fields) = reader.read_record(&input[taken..], text, ends);
            taken += read;
            self.text_length += written;
            self.field_count += fields;
            self.last = taken.checked_sub(1).map_or(self.last, |last| input[last]);
            match result {
                // If more input may follow, ask for it. Otherwise loop once more with empty input, which signals the
                // end of the file to the CSV reader.
                ReadRecordResult::InputEmpty if !is_last => return (CsvStep::More, taken),
                ReadRecordResult::InputEmpty => {}
                ReadRecordResult::OutputFull => self.text.resize(self.text.len() * 2, 0),
                ReadRecordResult::OutputEndsFull if self.ends.len() >= FIELDS_MAX => return (CsvStep::TooWide, taken),
                ReadRecordResult::OutputEndsFull => self.ends.resize(self.ends.len() * 2, 0),
                ReadRecordResult::Record => {
                    let row = self.take_row();
                    let is_open =
                        self.last != b'"' && taken == input.len() && row.last().is_some_and(|it| it.contains(&b'\n'));
                    return (if is_last && is_open { CsvStep::OpenQuote } else { CsvStep::Row(row) }, taken);
                }
                ReadRecordResult::End => return (CsvStep::End, taken),
            }
        }
    }

    /// Returns the separator, once it is known.
    pub const fn separator(&self) -> Option<u8> {
        self.separator
    }

    /// Returns the number of bytes buffered for the unfinished row.
    pub(crate) const fn held_bytes(&self) -> usize {
        self.text_length
    }

    fn take_row(&mut self) -> Vec<Vec<u8>> {
        let mut start = 0;
        let fields = self.ends[..self.field_count].iter().map(|end| {
            let field = self.text[start..*end].to_vec();
            start = *end;
            field
        });
        let fields = fields.collect();
        (self.text_length, self.field_count) = (0, 0);
        fields
    }
}

/// Returns the separator that occurs most often outside quotes in the first row, or the two that tie.
fn separator_of(input: &[u8], has_names: bool) -> Result<u8, [u8; 2]> {
    let (mut is_quoted, mut counts) = (false, b",;\t|".map(|separator| (0_usize, separator)));
    for byte in input {
        match byte {
            b'"' => is_quoted = !is_quoted,
            b'\n' if !is_quoted => break,
            byte if !is_quoted => counts.iter_mut().filter(|(_, it)| it == byte).for_each(|(count, _)| *count += 1),
            _ => {}
        }
    }
    let [mut usual @ .., (bars, _)] = counts;
    usual.sort_by_key(|(count, _)| Reverse(*count));
    match usual {
        [(0, _), ..] => Ok(if has_names && bars > 0 { b'|' } else { b',' }),
        [(most, first), (next, second), _] if most == next => Err([first, second]),
        [(_, separator), ..] => Ok(separator),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a text in pieces of `piece_bytes`.
    fn rows(text: &str, piece_bytes: usize) -> Result<Vec<Vec<String>>, CsvStep> {
        let (mut csv, mut rows, mut waiting) = (CsvRows::new(None, true), Vec::new(), Vec::new());
        let mut pieces = text.as_bytes().chunks(piece_bytes).peekable();
        loop {
            let (step, taken) = csv.next(&waiting, pieces.peek().is_none());
            waiting.drain(..taken);
            match step {
                CsvStep::Row(row) => {
                    rows.push(row.into_iter().map(|field| String::from_utf8(field).unwrap()).collect());
                }
                CsvStep::More => waiting.extend_from_slice(pieces.next().unwrap()),
                CsvStep::End => return Ok(rows),
                step => return Err(step),
            }
        }
    }

    #[test]
    fn rows_do_not_depend_on_the_separator_or_the_piece_size() {
        let expected = [["name", "note"], ["Smith, Ann", "a \"b\"\n; c"], ["", "5\" pipe"]];
        for separator in [',', ';', '\t', '|'] {
            for end in ["\n", "\r\n"] {
                let text = format!(
                    "name{separator}note{end}\"Smith, Ann\"{separator}\"a \"\"b\"\"\n; c\"{end}{end}{separator}5\" \
                     pipe{end}"
                );
                for piece_bytes in [1, 7, 1000] {
                    assert_eq!(rows(&text, piece_bytes).unwrap(), expected, "{text:?} {piece_bytes}");
                }
            }
        }
    }

    #[test]
    fn invalid_tables_are_rejected() {
        assert_eq!(rows("a,b\n\"open,1\n2,3\n", 5), Err(CsvStep::OpenQuote));
        assert_eq!(rows(&",".repeat(FIELDS_MAX), 1000), Err(CsvStep::TooWide));
        assert_eq!(rows("", 1), Ok(vec![]));
        assert_eq!(rows("id;price, net\n1;12,5\n", 3), Err(CsvStep::Ambiguous(*b",;")));
    }

    #[test]
    fn the_most_frequent_separator_wins_and_a_bar_only_separates_names() {
        for (row, has_names, expected) in
            [("a;b;c, net", true, b';'), ("\"a,b\";c", true, b';'), ("a|b|c,d", true, b','), ("a|b", false, b',')]
        {
            assert_eq!(separator_of(row.as_bytes(), has_names), Ok(expected), "{row}");
        }
    }
}
