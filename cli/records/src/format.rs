//! Format strings, and records as text or JSON.

pub(crate) mod byte_codec;
pub(crate) mod format_parts;
mod output_format;

pub use self::format_parts::FormatParts;
pub use self::output_format::put_content;
pub use self::output_format::{OutputRecord, record_object};
