//! Draws a table as a bar chart, with a group of bars per row.

use std::fmt::Write as _;

use crate::report::{Section, rounded};

const WIDTH: f64 = 760.0;
const NAME_WIDTH: f64 = 190.0;
const FIGURE_WIDTH: f64 = 60.0;
const BAR_HEIGHT: f64 = 16.0;
const BAR_GAP: f64 = 4.0;
const GROUP_GAP: f64 = 40.0;
const TOP: f64 = 28.0;

/// Colour of Tidelog's bars. Peers and machine limits have another colour.
const OWN: &str = "#0e7490";
const OTHER: &str = "#94a3b8";

/// Draws the columns that share a unit as a self-contained SVG, readable on light and dark backgrounds.
///
/// A thin line on each bar runs from the smallest to the largest value.
#[must_use]
pub fn draw(section: &Section) -> String {
    let columns = &section.columns[..section.charted];
    let spreads = section.rows.iter().flat_map(|row| &row.cells[..section.charted]);
    let largest = spreads.map(|spread| spread.max).fold(f64::MIN_POSITIVE, f64::max);
    let scale = (WIDTH - NAME_WIDTH - FIGURE_WIDTH) / largest;
    let group_height = GROUP_GAP + columns.len() as f64 * (BAR_HEIGHT + BAR_GAP);
    let height = TOP + section.rows.len() as f64 * group_height;
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" width=\"{WIDTH}\" height=\"{height}\" \
         font-family=\"system-ui, sans-serif\" font-size=\"12\" fill=\"#64748b\">\n\
         <text x=\"0\" y=\"16\" font-size=\"15\" font-weight=\"600\">{}</text>\n",
        escaped(section.title)
    );
    let mut put = |text: std::fmt::Arguments<'_>| {
        // Writing to a string does not fail.
        let _ = writeln!(svg, "{text}");
    };
    // If no column or row name starts with "Tidelog", the table is not a comparison, so all bars get Tidelog's colour.
    let is_named = |name: &str| name.starts_with("Tidelog");
    let has_others =
        columns.iter().any(|column| is_named(column)) || section.rows.iter().any(|row| is_named(&row.name));
    let mut y = TOP;
    for row in &section.rows {
        y += GROUP_GAP - 10.0;
        put(format_args!("<text x=\"0\" y=\"{:.1}\" font-weight=\"600\">{}</text>", y - 8.0, escaped(&row.name)));
        for (column, spread) in columns.iter().zip(&row.cells) {
            let is_own = !has_others || is_named(column) || is_named(&row.name);
            let colour = if is_own { OWN } else { OTHER };
            let (middle, text_y) = (y + BAR_HEIGHT / 2.0, y + BAR_HEIGHT - 4.0);
            let (width, from, to) = (spread.median * scale, spread.min * scale, spread.max * scale);
            let name_end = NAME_WIDTH - 8.0;
            put(format_args!(
                "<text x=\"{name_end}\" y=\"{text_y:.1}\" text-anchor=\"end\">{}</text>",
                escaped(column)
            ));
            put(format_args!(
                "<rect x=\"{NAME_WIDTH}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{BAR_HEIGHT}\" fill=\"{colour}\"/>"
            ));
            let (from, to) = (NAME_WIDTH + from, NAME_WIDTH + to);
            put(format_args!("<path d=\"M{from:.1} {middle:.1}H{to:.1}\" stroke=\"#334155\" stroke-opacity=\"0.6\"/>"));
            put(format_args!("<text x=\"{:.1}\" y=\"{text_y:.1}\">{}</text>", to + 6.0, rounded(spread.median)));
            y += BAR_HEIGHT + BAR_GAP;
        }
        y += 10.0;
    }
    svg.push_str("</svg>\n");
    svg
}

/// Escapes text for HTML and SVG.
#[must_use]
pub fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Row;
    use crate::spread::Spread;

    #[test]
    fn each_charted_value_has_a_bar_and_tidelog_its_own_colour() {
        let row = |name: &str| Row {
            name: name.to_owned(),
            cells: [1.0, 2.0, 9.0].map(|figure| Spread::of([figure])).into(),
        };
        let section = Section {
            title: "Speed, a < b",
            columns: vec!["Tidelog", "others", "ratio"],
            charted: 2,
            rows: vec![row("one"), row("two")],
            targets: Vec::new(),
        };
        let svg = draw(&section);
        assert_eq!(svg.matches("<rect ").count(), 4);
        assert_eq!(svg.matches(OWN).count(), 2);
        assert!(svg.contains("a &lt; b") && !svg.contains("ratio"));
    }
}
