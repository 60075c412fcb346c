//! Times and durations. Pages contain UTC, which `console.js` converts to the browser's time zone.

use maud::{Html, html};
use tidelog_command::views::text::rounded_duration;
use tidelog_proto::text::Timestamp;
use tidelog_records::clock::now_ms;

/// Shows a time to the millisecond.
pub(crate) fn moment(ms: i64) -> Html {
    shown(ms, 0..23)
}

/// Shows a time to the second.
pub(crate) fn moment_seconds(ms: i64) -> Html {
    shown(ms, 0..19)
}

/// Shows hours and minutes, for the axis of a chart.
pub(crate) fn clock(ms: i64) -> Html {
    shown(ms, 11..16)
}

/// Shows the substring `part` of a UTC time such as `2026-12-18 10:00:00.000`. `console.js` infers the part from its
/// length, and replaces it with the same part of the local time.
fn shown(ms: i64, part: std::ops::Range<usize>) -> Html {
    let utc = Timestamp(ms).to_string();
    html! {
        @match utc.strip_suffix('Z').and_then(|text| text.replace('T', " ").get(part).map(str::to_owned)) {
            Some(text) => { time datetime=(utc) title=(utc) { (text) } },
            // The timestamp is too far in the past or future to be formatted as a date, so show it uncut.
            None => { (utc) },
        }
    }
}

/// Shows how long ago something happened. A tooltip gives the exact time.
pub(crate) fn since(ms: i64) -> Html {
    let utc = Timestamp(ms).to_string();
    let passed_ms = now_ms().saturating_sub(ms).max(0).unsigned_abs();
    html! {
        data value=(passed_ms) { time.since datetime=(utc) title=(utc) { (rounded_duration(passed_ms)) } }
    }
}

/// Shows the name of the time zone in which the page displays times.
pub(crate) fn zone() -> Html {
    html! { span data-zone { "UTC" } }
}

/// Shows a duration.
pub(crate) fn span(ms: u64) -> Html {
    html! { data value=(ms) { (rounded_duration(ms)) } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_the_exact_value_and_show_a_part() {
        let ms = 1_700_000_000_123;
        let utc = "2023-11-14T22:13:20.123Z";
        let element = |text: &str| format!("<time datetime=\"{utc}\" title=\"{utc}\">{text}</time>");
        assert_eq!(moment(ms).into_string(), element("2023-11-14 22:13:20.123"));
        assert_eq!(moment_seconds(ms).into_string(), element("2023-11-14 22:13:20"));
        assert_eq!(clock(ms).into_string(), element("22:13"));
        assert_eq!(moment(i64::MAX).into_string(), format!("{} ms", i64::MAX));
    }

    #[test]
    fn durations_use_the_largest_unit_of_which_there_are_two() {
        let shown = [0, 119_999, 120_000, 7_200_000, 200_000_000].map(rounded_duration);
        assert_eq!(shown, ["0 s", "119 s", "2 min", "2 h", "2 days"]);
    }
}
