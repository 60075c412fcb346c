//! The terminal: results, tables, progress bars and exit codes.

mod exit_status;
mod local_time;
pub(crate) mod output;
mod progress;
mod table;

pub(crate) use tidelog_console::views::text::{ByteCount, Counted, listed, printable, rounded_duration};
pub(crate) use tidelog_records::text::{Quoted, put_bytes};

pub(crate) use self::exit_status::ExitStatus;
pub(crate) use self::local_time::LocalTimestamp;
pub(crate) use self::output::{Output, OutputFormat, note, output_record};
pub(crate) use self::progress::Progress;
pub(crate) use self::table::{Table, or_dash};
