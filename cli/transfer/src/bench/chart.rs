//! The results of each second, as a chart.

use std::fmt::Write as _;

use super::clients::Second;

const WIDTH: f64 = 760.0;
const PANEL_HEIGHT: f64 = 180.0;
const LEFT: f64 = 70.0;
const RIGHT: f64 = 90.0;
const GAP: f64 = 60.0;
const TOP: f64 = 72.0;

/// A line of the chart, with one value for each second.
struct Series {
    name: &'static str,
    colour: &'static str,
    /// `None` leaves a gap in the line.
    values: Vec<Option<f64>>,
}

/// Draws throughput above latencies, as a self-contained SVG.
pub(super) fn draw(what: &str, seconds: &[Second]) -> String {
    let series = |name, colour, value: &dyn Fn(&Second) -> Option<f64>| Series {
        name,
        colour,
        values: seconds.iter().map(value).collect(),
    };
    let rates = [series("records", "#2563eb", &|second| Some(second.records as f64))];
    let latencies = [
        series("50 %", "#059669", &|second| Some(second.latencies?.p50)),
        series("99 %", "#d97706", &|second| Some(second.latencies?.p99)),
        series("max", "#dc2626", &|second| Some(second.latencies?.max)),
    ];
    let has_latencies = seconds.iter().any(|second| second.latencies.is_some());
    let panels = if has_latencies { 2.0 } else { 1.0 };
    let height = TOP + panels * (PANEL_HEIGHT + GAP);
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" width=\"{WIDTH}\" \
         height=\"{height}\" font-family=\"system-ui, sans-serif\" font-size=\"12\" fill=\"#374151\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"#ffffff\"/>\n\
         <text x=\"{LEFT}\" y=\"26\" font-size=\"16\" font-weight=\"600\" \
         fill=\"#111827\">tidelog bench {what}</text>\n"
    );
    panel(&mut svg, TOP, "records per second", &rates);
    if has_latencies {
        panel(&mut svg, TOP + PANEL_HEIGHT + GAP, "latency in milliseconds", &latencies);
    }
    svg.push_str("</svg>\n");
    svg
}

fn panel(svg: &mut String, top: f64, title: &str, series: &[Series]) {
    let highest = series.iter().flat_map(|series| series.values.iter().flatten()).copied().fold(0.0, f64::max);
    let ceiling = round_up(highest);
    let count = series.first().map_or(0, |series| series.values.len()).max(2);
    let x = |place: usize| LEFT + (WIDTH - LEFT - RIGHT) * place as f64 / (count - 1) as f64;
    let y = |value: f64| top + PANEL_HEIGHT * (1.0 - value / ceiling);
    let mut put = |text: String| svg.push_str(&text);
    put(format!("<text x=\"{LEFT}\" y=\"{}\" font-weight=\"600\">{title}</text>\n", top - 10.0));
    for quarter in 0..=4 {
        let value = ceiling * f64::from(quarter) / 4.0;
        let (line, end) = (y(value), WIDTH - RIGHT);
        put(format!("<path d=\"M{LEFT} {line:.1}H{end}\" stroke=\"#e5e7eb\"/>\n"));
        let label = short(value);
        put(format!("<text x=\"{}\" y=\"{:.1}\" text-anchor=\"end\">{label}</text>\n", LEFT - 8.0, line + 4.0));
    }
    for place in [0, count / 2, count - 1] {
        let (place, label, line) = (x(place), place + 1, top + PANEL_HEIGHT + 18.0);
        put(format!("<text x=\"{place:.1}\" y=\"{line}\" text-anchor=\"middle\">{label} s</text>\n"));
    }
    // Label each line at its right end, and move labels down where they would overlap.
    let mut ends: Vec<(f64, &Series)> = series
        .iter()
        .map(|series| (y(series.values.iter().flatten().last().copied().unwrap_or(0.0)), series))
        .collect();
    ends.sort_by(|(one, _), (other, _)| one.total_cmp(other));
    let mut free = top;
    for (end, Series { name, colour, values }) in ends {
        let (mut path, mut step) = (String::new(), 'M');
        for (place, value) in values.iter().enumerate() {
            let Some(value) = value else {
                step = 'M';
                continue;
            };
            // Writing to a string does not fail.
            let _ = write!(path, "{step}{:.1} {:.1}", x(place), y(*value));
            step = 'L';
        }
        put(format!("<path d=\"{path}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"2\"/>\n"));
        let line = end.max(free);
        free = line + 15.0;
        let (right, below) = (WIDTH - RIGHT + 8.0, line + 4.0);
        put(format!("<text x=\"{right}\" y=\"{below:.1}\" fill=\"{colour}\">{name}</text>\n"));
    }
}

/// Rounds the top of an axis up to 1, 2, 4, 6, 8, 10, 20 and so on. The axis is labelled in quarters, and these numbers
/// keep the labels short.
fn round_up(value: f64) -> f64 {
    if value <= 0.0 {
        return 1.0;
    }
    let power = 10_f64.powf(value.log10().floor());
    let steps = [1.0, 2.0, 4.0, 6.0, 8.0, 10.0];
    steps.iter().map(|step| step * power).find(|step| *step >= value).unwrap_or(10.0 * power)
}

/// Formats a number briefly, for an axis.
fn short(value: f64) -> String {
    match value {
        value if value >= 1e6 => format!("{} M", trimmed(value / 1e6)),
        value if value >= 1e3 => format!("{} k", trimmed(value / 1e3)),
        value => trimmed(value),
    }
}

fn trimmed(value: f64) -> String {
    let text = format!("{value:.3}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axis_ends_at_a_round_number() {
        assert_eq!([0.0, 0.3, 7.0, 10.0, 12_345.0].map(round_up), [1.0, 0.4, 8.0, 10.0, 20_000.0]);
        assert_eq!([0.25, 2.0, 12_500.0, 2_500_000.0].map(short), ["0.25", "2", "12.5 k", "2.5 M"]);
    }
}
