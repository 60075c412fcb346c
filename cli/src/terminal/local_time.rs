//! Times in the time zone of this machine.

use std::fmt;

use chrono::{DateTime, Local};
use tidelog_proto::text::Timestamp;

/// Shows milliseconds since 1970 as local time with its UTC offset.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalTimestamp(pub(crate) i64);

impl fmt::Display for LocalTimestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match DateTime::from_timestamp_millis(self.0) {
            Some(utc) => write!(f, "{}", utc.with_timezone(&Local).format("%Y-%m-%d %H:%M:%S%.f %:z")),
            None => Timestamp(self.0).fmt(f),
        }
    }
}
