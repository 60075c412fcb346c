//! Searches records for a text. Unlike a filter, the search covers headers of any name.

use memchr::memmem::Finder;
use tidelog_client::{ConsumeError, ConsumedRecord, Consumer};

/// A text that is looked for in keys, values and headers, ignoring case.
#[derive(Debug)]
pub(crate) struct TextSearch {
    finder: Finder<'static>,
    /// The part of a record that is being searched, in lower case.
    lowered: Vec<u8>,
}

impl TextSearch {
    /// Creates a search. An empty text matches every record.
    pub(crate) fn new(text: &str) -> Self {
        let mut lowered = Vec::new();
        lower(text.as_bytes(), &mut lowered);
        Self { finder: Finder::new(&lowered).into_owned(), lowered }
    }

    /// Returns the next record of a consumer that has the text. Dropping the future loses no match.
    pub(crate) async fn next(&mut self, consumer: &mut Consumer) -> Option<Result<ConsumedRecord, ConsumeError>> {
        loop {
            match consumer.next().await {
                Some(Ok(record)) if !self.matches(&record) => tokio::task::consume_budget().await,
                next => return next,
            }
        }
    }

    fn matches(&mut self, record: &ConsumedRecord) -> bool {
        self.finder.needle().is_empty()
            || [&record.value, &record.key].into_iter().flatten().any(|part| self.is_in(&[part]))
            || record.headers.iter().any(|it| self.is_in(&[it.key.as_bytes(), b": ", it.value.unwrap_or_default()]))
    }

    fn is_in(&mut self, pieces: &[&[u8]]) -> bool {
        self.lowered.clear();
        pieces.iter().for_each(|piece| lower(piece, &mut self.lowered));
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
