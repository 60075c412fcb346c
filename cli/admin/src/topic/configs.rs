//! Parses and checks configs given on the command line.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use tidelog_command::terminal::note;
use tidelog_proto::text::DurationText;
use tidelog_raft::metadata::TopicConfigKey;

/// A retention time below this triggers a note to the user, since it may be a mistake.
const SHORT_RETENTION: Duration = Duration::from_secs(60 * 60);

/// Prints a note on a terminal if the retention time may be a mistake.
pub(super) fn note_short_retention(configs: &[(String, String)]) {
    if io::stderr().is_terminal() {
        short_retention(configs).into_iter().for_each(note);
    }
}

/// Returns a warning if `retention_ms` is a plain number that amounts to less than one hour. The user may have meant
/// seconds or days instead of milliseconds.
pub(crate) fn short_retention(configs: &[(String, String)]) -> Option<String> {
    let is_retention = |key: &str| key.replace('.', "_") == TopicConfigKey::RetentionMs.as_str();
    configs.iter().filter(|(key, _)| is_retention(key)).find_map(|(key, value)| {
        let kept = Duration::from_millis(value.parse().ok()?);
        let text =
            format!("{key}={value} deletes records after {}; units are allowed, as in {key}=7d", DurationText(kept));
        (kept < SHORT_RETENTION).then_some(text)
    })
}

#[cfg(test)]
mod tests {
    use super::short_retention;

    /// The user gives seven days in seconds. Read as milliseconds, that would delete all records after ten minutes.
    #[test]
    fn retention_time_in_a_wrong_unit_is_noted() {
        let note_for = |key: &str, value: &str| short_retention(&[(key.to_owned(), value.to_owned())]);
        for key in ["retention_ms", "retention.ms"] {
            let text = note_for(key, "604800").unwrap();
            assert!(text.contains("=604800 deletes records after 10 minutes 4 seconds"), "{text}");
        }
        for (key, value) in [("retention_ms", "604800000"), ("retention_ms", "5min"), ("segment_ms", "7")] {
            assert_eq!(note_for(key, value), None, "{key}={value}");
        }
    }
}
