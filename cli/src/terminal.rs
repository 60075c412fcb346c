//! The terminal: results, tables, progress bars, confirmations and exit codes.

mod byte_text;
mod confirmation;
mod exit_status;
mod next_step;
pub(crate) mod output;
mod progress;
mod table;

pub(crate) use self::byte_text::{ByteCount, Counted, Quoted, listed, printable, put_bytes, rounded_duration};
pub(crate) use self::confirmation::Confirmation;
pub(crate) use self::exit_status::ExitStatus;
pub(crate) use self::next_step::next_step;
pub(crate) use self::output::{Output, OutputFormat, note};
pub(crate) use self::progress::Progress;
pub(crate) use self::table::{Table, or_dash};
