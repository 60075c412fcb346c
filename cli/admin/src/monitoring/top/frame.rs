//! The layout of the screen of `tidelog top`.

use tidelog_command::terminal::{Counted, Table};

use super::screen::Size;

/// The number of screen lines that are unavailable for table rows: three headings, two blank lines, and the footer.
const FIXED_LINES: usize = 6;

/// Divides a screen of `rows` lines among the tables, where table `i` has `needs[i]` rows to show. Each table gets an
/// equal share, and lines that one table does not need go to the others.
pub(super) fn shares<const SECTIONS: usize>(rows: usize, needs: [usize; SECTIONS]) -> [usize; SECTIONS] {
    let (mut shares, mut left) = ([0; SECTIONS], rows.saturating_sub(FIXED_LINES));
    while left > 0 {
        let mut has_grown = false;
        for (share, need) in shares.iter_mut().zip(needs) {
            if *share < need && left > 0 {
                (*share, left, has_grown) = (*share + 1, left - 1, true);
            }
        }
        if !has_grown {
            break;
        }
    }
    shares
}

/// The screen lines that one update of `top` draws.
#[derive(Debug)]
pub(super) struct Frame {
    size: Size,
    lines: Vec<String>,
    left_out: usize,
}

impl Frame {
    pub(super) fn new(size: Size) -> Self {
        Self { size, lines: Vec::new(), left_out: 0 }
    }

    /// Adds a table with at most `rows` rows. A blank line separates it from the previous table.
    pub(super) fn add<const COLUMNS: usize>(&mut self, table: Table<COLUMNS>, rows: usize) {
        if !self.lines.is_empty() {
            self.lines.push(String::new());
        }
        let (headings, all) = table.fitted(self.size.columns).lines();
        self.lines.push(headings);
        self.left_out += all.len().saturating_sub(rows);
        self.lines.extend(all.into_iter().take(rows).map(|(line, _)| line));
    }

    /// Returns the lines, none longer than the width of the screen.
    pub(super) fn finish(mut self, note: Option<&str>) -> Vec<String> {
        let left_out = match self.left_out {
            0 => String::new(),
            left_out => format!("; {} not fit", Counted(left_out as u64, "row does", "rows do")),
        };
        let last = note.map_or_else(|| format!("q quits{left_out}"), ToOwned::to_owned);
        self.lines.truncate(self.size.rows.saturating_sub(1));
        self.lines.push(last);
        self.lines.iter().map(|line| line.chars().take(self.size.columns).collect()).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn unused_rows_of_a_section_go_to_the_others() {
        assert_eq!(shares(24, [3, 13, 5]), [3, 10, 5]);
        assert_eq!(shares(24, [1, 2, 3]), [1, 2, 3]);
        assert_eq!(shares(24, [9, 9, 9]), [6, 6, 6]);
        assert_eq!(shares(5, [9, 9, 9]), [0, 0, 0]);
    }

    #[test]
    fn frame_is_not_larger_than_the_screen() {
        let size = Size { rows: 12, columns: 40 };
        let mut frame = Frame::new(size);
        let needs = [30, 30, 30];
        for rows in shares(size.rows, needs) {
            let mut table = Table::new(&["NAME", "COUNT"]);
            for number in 0..30 {
                table.row([format!("{}-{number}", "orders".repeat(20)), number.to_string()], Value::Null);
            }
            frame.add(table, rows);
        }
        let lines = frame.finish(None);
        assert_eq!(lines.len(), 12, "{lines:#?}");
        assert!(lines.iter().all(|line| line.chars().count() <= 40), "{lines:#?}");
        assert!(lines[1].starts_with("orders") && lines[1].contains('…') && lines[1].ends_with("-0  0"), "{lines:#?}");
        assert_eq!(lines[11], "q quits; 84 rows do not fit");
    }
}
