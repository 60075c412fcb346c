//! The terminal: results, tables, progress bars and exit codes.

pub mod dump;
mod exit_status;
mod local_time;
pub mod output;
mod progress;
mod table;
pub mod unoptimised;
pub mod warnings;

pub use tidelog_records::text::{Quoted, put_bytes};

pub use self::exit_status::ExitStatus;
pub use self::local_time::LocalTimestamp;
pub use self::output::{Output, OutputFormat, note, output_record, warn};
pub use self::progress::Progress;
pub use self::table::{Table, or_dash};
pub use crate::views::text::{ByteCount, Counted, listed, printable, rounded_duration};
