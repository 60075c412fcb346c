//! Renders numbers as HTML `data` elements. Each carries the raw value, which `console.js` uses to sort tables.

use maud::{Html, html};
use tidelog_command::views::text::ByteCount;

/// Shows a whole number in groups of three digits. The gaps are made with CSS, so copying the number yields only
/// digits.
pub(crate) fn number(value: u64) -> Html {
    let digits = value.to_string();
    let (first, rest) = digits.split_at((digits.len() + 2) % 3 + 1);
    html! {
        data value=(value) {
            (first)
            @for place in (0..rest.len()).step_by(3) { span { (rest[place..place + 3]) } }
        }
    }
}

/// Shows a number, or a dash if it is unknown.
pub(crate) fn known(value: Option<u64>) -> Html {
    value.map_or_else(|| html! { "–" }, number)
}

/// Shows an offset as a link to its record.
pub(crate) fn offset_link(topic: &str, partition: u32, offset: u64) -> Html {
    html! { a href={ "/topics/" (topic) "?partition=" (partition) "&from=" (offset) } { (number(offset)) } }
}

/// Shows a count.
pub(crate) fn count(value: usize) -> Html {
    number(value as u64)
}

/// Shows a rate or a mean. Values below 10 get up to two decimals; larger values get none.
pub(crate) fn rate(value: f64) -> Html {
    if value >= 9.995 {
        return number(format!("{value:.0}").parse().unwrap_or(u64::MAX));
    }
    let text = format!("{value:.2}");
    html! { data value=(text) { (text.trim_end_matches('0').trim_end_matches('.')) } }
}

/// Shows a rate, or a dash if it is unknown.
pub(crate) fn known_rate(value: Option<f64>) -> Html {
    value.map_or_else(|| html! { "–" }, rate)
}

/// Shows a number of bytes with a unit.
pub(crate) fn size(bytes: u64) -> Html {
    html! { data value=(bytes) { (ByteCount(bytes)) } }
}

/// Shows a number of bytes, or a dash if it is unknown.
pub(crate) fn known_size(bytes: Option<u64>) -> Html {
    bytes.map_or_else(|| html! { "–" }, size)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the text that a user would get by copying `markup` in a browser.
    fn text(markup: &Html) -> String {
        markup.clone().into_string().split('<').filter_map(|part| part.split_once('>')).map(|(_, text)| text).collect()
    }

    #[test]
    fn numbers_are_shown_in_groups_and_copied_as_digits() {
        for value in [0, 7, 42, 999, 1_000, 12_930, 123_456, 1_234_567, u64::MAX] {
            assert_eq!(text(&number(value)), value.to_string());
        }
        assert_eq!(number(12_930).into_string(), "<data value=\"12930\">12<span>930</span></data>");
        assert_eq!(number(123).into_string(), "<data value=\"123\">123</data>");
    }

    #[test]
    fn rates_have_two_decimals_below_ten_and_none_above() {
        let shown = |value| text(&rate(value));
        assert_eq!([0.0, 0.05, 2.5, 9.0, 9.996, 12_930.4].map(shown), ["0", "0.05", "2.5", "9", "10", "12930"]);
    }
}
