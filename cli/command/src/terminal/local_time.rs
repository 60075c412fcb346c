//! Times in the time zone of this machine.

use std::fmt;

use tidelog_proto::text::Timestamp;
use tidelog_records::clock::LOCAL_ZONE;

/// Shows milliseconds since 1970 as local time with its UTC offset.
#[derive(Clone, Copy, Debug)]
pub struct LocalTimestamp(pub i64);

impl fmt::Display for LocalTimestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Ok(time) = jiff::Timestamp::from_millisecond(self.0) else { return Timestamp(self.0).fmt(f) };
        let format = if time.subsec_millisecond() == 0 { "%F %T %:z" } else { "%F %T%.3f %:z" };
        write!(f, "{}", time.to_zoned_datetime(LOCAL_ZONE.clone()).strftime(format))
    }
}
