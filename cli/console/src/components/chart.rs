//! Line charts over time, drawn as SVG.

use maud::{Html, html};

use super::number::rate;
use super::time::clock;

/// The size of the SVG coordinate system. The browser scales the chart to fit the page.
const WIDTH: f64 = 600.0;
const HEIGHT: f64 = 100.0;

/// The number of intervals between labels on the time axis.
const MARKS: i64 = 4;

/// The CSS classes of the first and the second line.
const STYLES: [&str; 2] = ["first", "second"];

/// One line of a chart: its name, and its points as pairs of time (in milliseconds) and value. A value of `None` leaves
/// a gap.
pub(crate) struct Line<'a> {
    pub name: &'a str,
    pub values: Vec<(i64, Option<f64>)>,
}

/// Draws up to two lines from `from_ms` to `to_ms`. The caption shows the last value of each line, and the unit.
pub(crate) fn chart(title: &str, unit: &str, (from_ms, to_ms): (i64, i64), lines: &[Line<'_>]) -> Html {
    let values = || lines.iter().flat_map(|line| &line.values).filter_map(|(_, value)| *value);
    let top = round_above(values().fold(0.0, f64::max));
    let length_ms = (to_ms - from_ms).max(1);
    let x = |ms: i64| WIDTH * (ms - from_ms) as f64 / length_ms as f64;
    let y = |value: f64| HEIGHT - (HEIGHT - 2.0) * value / top;
    let path = |line: &Line<'_>| {
        let (mut path, mut is_broken) = (String::new(), true);
        for (ms, value) in line.values.iter().filter(|(ms, _)| (from_ms..=to_ms).contains(ms)) {
            if let Some(value) = value {
                path += &format!("{}{:.1} {:.1}", if is_broken { "M" } else { "L" }, x(*ms), y(*value));
            }
            is_broken = value.is_none();
        }
        path
    };
    html! {
        figure.chart {
            figcaption {
                span { (title) }
                @for (line, style) in lines.iter().zip(STYLES) {
                    span class=(style) {
                        (line.name) ": "
                        b {
                            @match line.values.last().and_then(|(_, value)| *value) {
                                Some(last) => (rate(last)),
                                None => "–",
                            }
                        }
                    }
                }
                span { (unit) }
            }
            div.scale aria-hidden="true" { @for share in [1.0, 0.5, 0.0] { (rate(top * share)) } }
            svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT + 1.0) } preserveAspectRatio="none" aria-hidden="true" {
                @for height in [2, 51, 100] { path.grid d={ "M0 " (height) "H" (WIDTH) } {} }
                @for (line, style) in lines.iter().zip(STYLES) { path class={ "line " (style) } d=(path(line)) {} }
            }
            div.axis aria-hidden="true" { @for mark in 0..=MARKS { (clock(from_ms + length_ms * mark / MARKS)) } }
        }
    }
}

/// Picks the top of the scale: a positive round number that is at least `value`.
fn round_above(value: f64) -> f64 {
    let step = 10_f64.powf(value.max(1.0).log10().floor());
    [1.0, 2.0, 4.0, 6.0, 8.0, 10.0].map(|times| times * step).into_iter().find(|end| *end >= value).unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn charts_scale_to_the_highest_value_and_have_gaps_for_missing_ones() {
        assert_eq!([0.0, 0.3, 1.0, 3.0, 100.0, 601.0].map(round_above), [1.0, 1.0, 1.0, 4.0, 100.0, 800.0]);
        let values = vec![(0, Some(0.0)), (100, Some(4.0)), (200, None), (300, Some(3.0)), (400, Some(2.0))];
        let drawn = chart("Records", "records/s", (0, 400), &[Line { name: "in", values }]).into_string();
        assert!(drawn.contains("M0.0 100.0L150.0 2.0M450.0 26.5L600.0 51.0"), "{drawn}");
        assert!(drawn.contains("in: <b><data value=\"2.00\">2</data></b>"), "{drawn}");
        assert!(drawn.contains(">4</data><data value=\"2.00\">2</data><data value=\"0.00\">0</data></div>"), "{drawn}");
        assert_eq!(drawn.matches("<time").count(), 5, "{drawn}");
    }
}
