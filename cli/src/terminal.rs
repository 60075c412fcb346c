//! The terminal: results, tables, progress bars and exit codes.

pub(crate) mod dump;
mod exit_status;
mod local_time;
pub(crate) mod output;
mod progress;
mod table;
pub(crate) mod unoptimised;
pub(crate) mod warnings;

pub(crate) use self::exit_status::ExitStatus;
pub(crate) use self::local_time::LocalTimestamp;
pub(crate) use self::output::{Output, OutputFormat, note, output_record, warn};
pub(crate) use self::progress::Progress;
pub(crate) use self::table::{Table, or_dash};
pub(crate) use crate::records::text::{Quoted, put_bytes};
pub(crate) use crate::views::text::{ByteCount, Counted, listed, printable, rounded_duration};
