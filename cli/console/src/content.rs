//! The content of records as people read it. Pages show and search the same decoded text.

mod codec;
mod json_text;
mod markup;
mod query;
mod readable;
mod schemas;
mod text_search;

pub(super) use self::codec::Codec;
pub(super) use self::markup::{Shape, facts, key_line, unfolded, unfolding, whole};
pub(super) use self::query::{Query, RecordFilter, Skipped};
pub(super) use self::readable::{Part, Readable};
pub use self::schemas::Schemas;
pub(super) use self::schemas::Side;
