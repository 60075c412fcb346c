//! The bytes of an object.
//!
//! ```text
//! chunk | chunk | ... | footer | size of the footer, u32 | "TLO1"
//! ```
//!
//! A chunk is about 1 MiB of whole frames, as they are in a segment. It is the unit of downloads and of the cache. The
//! row has the checksum of the footer, which has the checksum of each chunk.

use std::ops::Range;

use bytes::Bytes;
use prost::Message as _;
use tidelog_proto::frame::Frame;

use super::row::{ObjectName, Row, Span};
use super::stored::{decode, messages};
use crate::metadata::Home;
use crate::stored::{Stored, StoredError, stored_structs};

/// The most bytes of frames in an object, unless it has only one. An upload holds its whole object in memory.
pub const OBJECT_BYTES: usize = 32 * 1024 * 1024;

/// The most bytes in a chunk, unless it has only one frame.
pub const CHUNK_BYTES: u64 = 1024 * 1024;

/// Room for the footer of a full object, with a bit for each of its frames.
const FOOTER_BYTES: usize = 128 * 1024;

const MAGIC: &[u8] = b"TLO1";

/// The table of contents of an object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Footer {
    /// The chunks; none in a list.
    pub chunks: Vec<Chunk>,
    /// The rows of a list.
    pub rows: Vec<Row>,
}

/// What a footer knows of a chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// Its entries.
    pub span: Span,
    /// Its position in the object.
    pub position_bytes: u64,
    /// The number of its frames.
    pub frame_count: u32,
    crc: u32,
    /// A bit for each frame, up to the last aborted one.
    aborted: Vec<u8>,
}

/// Collects the frames of an object.
#[derive(Debug)]
pub struct ObjectBuilder {
    body: Vec<u8>,
    chunks: Vec<Chunk>,
    /// The position of the last chunk, whose checksum is not set yet.
    open_position_bytes: usize,
}

/// An object that is ready for its upload.
#[derive(Debug)]
pub struct NewObject {
    /// Its bytes.
    pub body: Bytes,
    /// Its entries.
    pub span: Span,
    is_list: bool,
    footer_bytes: u32,
    footer_crc: u32,
}

stored_structs! {
    Footer = Footer { chunks, rows }
    Chunk = Chunk { span, position_bytes, frame_count, crc, aborted }
}

impl Footer {
    /// Decodes the bytes at [`Row::footer_range`].
    ///
    /// # Errors
    /// They are not those that were uploaded.
    pub fn decode(row: &Row, bytes: &[u8]) -> Result<Self, StoredError> {
        if crc32fast::hash(bytes) != row.footer_crc {
            return Err(StoredError::Encoding);
        }
        decode::<Self, messages::Footer>(bytes)
    }
}

impl Row {
    /// How many bytes at the end of an object hold all that [`Row::from_tail`] needs.
    pub const TAIL_BYTES: u64 = (FOOTER_BYTES + size_of::<u32>() + MAGIC.len()) as u64;

    /// Returns the row of an object from its last bytes. Returns `None` if they do not fit its name and size, and for
    /// an object that stands for lost entries.
    #[must_use]
    pub fn from_tail(home: Home, name: ObjectName, size_bytes: u64, tail: &[u8]) -> Option<Self> {
        let (before, footer_bytes) = tail.strip_suffix(MAGIC)?.split_last_chunk()?;
        let footer_bytes = u32::from_le_bytes(*footer_bytes);
        let footer_start = before.len().checked_sub(footer_bytes as usize)?;
        let Footer { chunks, rows } = decode::<Footer, messages::Footer>(&before[footer_start..]).ok()?;
        let spans = chunks.iter().map(|chunk| chunk.span).chain(rows.iter().map(|row| row.span));
        let span = spans.reduce(Span::join).filter(|span| span.end.offset == name.end_offset)?;
        let footer_crc = crc32fast::hash(&before[footer_start..]);
        let row = Self { span, home, name, is_list: !rows.is_empty(), footer_bytes, footer_crc };
        let trailer_bytes = (tail.len() - before.len()) as u64;
        (row.footer_range().end.checked_add(trailer_bytes) == Some(size_bytes)).then_some(row)
    }
}

impl Chunk {
    /// Returns its positions in the object.
    #[must_use]
    pub fn range(&self) -> Range<u64> {
        self.position_bytes..self.position_bytes.saturating_add(self.span.bytes)
    }

    /// Checks that `bytes` are those that were uploaded.
    #[must_use]
    pub fn is_intact(&self, bytes: &[u8]) -> bool {
        bytes.len() as u64 == self.span.bytes && crc32fast::hash(bytes) == self.crc
    }

    /// Checks whether the frame with this number in the chunk is a batch of an aborted transaction.
    #[must_use]
    pub fn is_aborted(&self, number: usize) -> bool {
        self.aborted.get(number / 8).is_some_and(|bits| bits & (1 << (number % 8)) != 0)
    }
}

impl ObjectBuilder {
    /// Starts an object that gets at most `expected_bytes` of frames.
    #[must_use]
    pub fn new(expected_bytes: u64) -> Self {
        let capacity = usize::try_from(expected_bytes).unwrap_or(usize::MAX).min(OBJECT_BYTES) + FOOTER_BYTES;
        Self { body: Vec::with_capacity(capacity), chunks: Vec::new(), open_position_bytes: 0 }
    }

    /// Returns the size of the frames so far.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.body.len()
    }

    /// Adds the next frame. Returns `false` if the object has no room for it.
    pub fn push(&mut self, frame: &Frame, is_aborted: bool) -> bool {
        if !self.body.is_empty() && self.body.len() + frame.frame_bytes() > OBJECT_BYTES {
            return false;
        }
        let span = Span::of(frame);
        let mut chunk = match self.chunks.pop_if(|open| open.span.bytes + span.bytes <= CHUNK_BYTES) {
            Some(open) => Chunk { span: open.span.join(span), ..open },
            None => {
                self.close_chunk();
                Chunk { span, position_bytes: self.body.len() as u64, frame_count: 0, crc: 0, aborted: Vec::new() }
            }
        };
        if is_aborted {
            let number = chunk.frame_count as usize;
            chunk.aborted.resize(number / 8 + 1, 0);
            chunk.aborted[number / 8] |= 1 << (number % 8);
        }
        chunk.frame_count += 1;
        self.chunks.push(chunk);
        frame.encode_into(&mut self.body);
        true
    }

    /// Completes the object; `None` if it has no frame.
    #[must_use]
    pub fn finish(mut self) -> Option<NewObject> {
        self.close_chunk();
        let span = self.chunks.iter().map(|chunk| chunk.span).reduce(Span::join)?;
        NewObject::new(self.body, span, &Footer { chunks: self.chunks, rows: Vec::new() })
    }

    fn close_chunk(&mut self) {
        if let Some(open) = self.chunks.last_mut() {
            open.crc = crc32fast::hash(&self.body[self.open_position_bytes..]);
        }
        self.open_position_bytes = self.body.len();
    }
}

impl NewObject {
    /// Creates the list of consecutive objects; `None` if there are none.
    #[must_use]
    pub fn list(rows: &[Row]) -> Option<Self> {
        let span = rows.iter().map(|row| row.span).reduce(Span::join)?;
        Self::new(Vec::new(), span, &Footer { chunks: Vec::new(), rows: rows.to_vec() })
    }

    /// Creates an object without chunks. It stands for entries that were damaged on every replica before their upload.
    #[must_use]
    pub fn lost(span: Span) -> Option<Self> {
        Self::new(Vec::new(), Span { bytes: 0, max_timestamp: None, ..span }, &Footer::default())
    }

    /// Returns the row of the object under a name.
    #[must_use]
    pub fn row(&self, home: Home, name: ObjectName) -> Row {
        let Self { span, is_list, footer_bytes, footer_crc, .. } = *self;
        Row { span, home, name, is_list, footer_bytes, footer_crc }
    }

    fn new(mut body: Vec<u8>, span: Span, footer: &Footer) -> Option<Self> {
        let is_list = !footer.rows.is_empty();
        let footer = footer.stored().encode_to_vec();
        let footer_bytes = u32::try_from(footer.len()).ok()?;
        body.extend_from_slice(&footer);
        body.extend_from_slice(&footer_bytes.to_le_bytes());
        body.extend_from_slice(MAGIC);
        Some(Self { body: body.into(), span, is_list, footer_bytes, footer_crc: crc32fast::hash(&footer) })
    }
}
