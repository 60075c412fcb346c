//! Searches records for a text. Unlike a filter, the search covers headers of any name.

use std::borrow::Cow;

use memchr::memmem::Finder;
use tidelog_proto::queue::{DLQ_CAUSE, DLQ_PREFIX, DLQ_REASON};

use super::json_text::{Escapes, unescaped};
use super::readable::{Readable, amqp_properties};

/// A text that is looked for in keys, values and headers, ignoring case.
#[derive(Debug)]
pub(super) struct TextSearch {
    finder: Finder<'static>,
    /// The part of a record that is being searched, in lower case.
    lowered: Vec<u8>,
    /// Whether to leave out the times and IDs that brokers add to a dead letter. A text such as `429` would match them
    /// by chance, and a drop would then take the wrong letters.
    pub(super) skips_bookkeeping: bool,
}

impl TextSearch {
    /// Creates a search. An empty text matches every record.
    pub(super) fn new(text: &str) -> Self {
        let mut lowered = Vec::new();
        lower(text.as_bytes(), &mut lowered);
        Self { finder: Finder::new(&lowered).into_owned(), lowered, skips_bookkeeping: false }
    }

    /// Checks the key, the value, and each header and AMQP property in the form `name: value`.
    pub(super) fn matches(&mut self, readable: &Readable) -> bool {
        if [readable.value_bytes(), readable.key_bytes()].into_iter().flatten().any(|part| self.is_in(None, part)) {
            return true;
        }
        readable.record.headers.iter().any(|header| match amqp_properties(&header) {
            Some(properties) => properties.iter().any(|(name, text)| self.is_in(Some(name), text.as_bytes())),
            None if self.skips_bookkeeping && header.key.starts_with(DLQ_PREFIX) => {
                [DLQ_CAUSE, DLQ_REASON].contains(&header.key) && self.is_in(None, header.value.unwrap_or_default())
            }
            None => self.is_in(Some(header.key), header.value.unwrap_or_default()),
        })
    }

    /// Searches bytes as they are stored, as they are shown, and without the escapes of JSON. Those are also replaced
    /// twice, because envelopes often hold JSON in a string.
    fn is_in(&mut self, name: Option<&str>, bytes: &[u8]) -> bool {
        if self.is_literally_in(name, bytes) {
            return true;
        }
        let Cow::Owned(once) = unescaped(bytes, Escapes::All) else { return false };
        self.is_literally_in(name, &once)
            || self.is_literally_in(name, &unescaped(bytes, Escapes::Needless))
            || self.is_literally_in(name, &unescaped(&once, Escapes::All))
    }

    fn is_literally_in(&mut self, name: Option<&str>, bytes: &[u8]) -> bool {
        self.lowered.clear();
        if let Some(name) = name {
            lower(name.as_bytes(), &mut self.lowered);
            self.lowered.extend_from_slice(b": ");
        }
        lower(bytes, &mut self.lowered);
        self.finder.find(&self.lowered).is_some()
    }
}

/// Appends bytes in lower case. Those that are not UTF-8 stay as they are.
fn lower(bytes: &[u8], lowered: &mut Vec<u8>) {
    if bytes.is_ascii() {
        return lowered.extend(bytes.iter().map(u8::to_ascii_lowercase));
    }
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            if character.is_ascii() {
                lowered.push((character as u8).to_ascii_lowercase());
                continue;
            }
            // Lower case has two forms of the Greek sigma.
            for letter in character.to_lowercase().map(|letter| if letter == 'ς' { 'σ' } else { letter }) {
                lowered.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
            }
        }
        lowered.extend_from_slice(chunk.invalid());
    }
}
