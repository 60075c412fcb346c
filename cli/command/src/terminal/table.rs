//! Prints tables: with aligned columns in text output, and as one object per row in JSON output.

use rustix::termios::tcgetwinsize;
use serde_json::Value;

use crate::error::CommandError;
use crate::terminal::output::Output;

/// The gap between two columns.
const SEPARATOR: &str = "  ";

/// Cells are never shortened to fewer characters than this.
const CELL_MIN: usize = 10;

/// Returns the text of a cell; a dash if there is no value.
pub fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// A table. Each row has cells for text output and an object for JSON output.
#[derive(Debug)]
pub struct Table<const COLUMNS: usize> {
    headings: [&'static str; COLUMNS],
    rows: Vec<([String; COLUMNS], Value)>,
}

impl<const COLUMNS: usize> Table<COLUMNS> {
    pub fn new(headings: &[&'static str; COLUMNS]) -> Self {
        Self { headings: *headings, rows: Vec::new() }
    }

    pub fn row(&mut self, cells: [String; COLUMNS], object: Value) {
        self.rows.push((cells, object));
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Shortens the widest columns until lines have at most `columns` characters, or until no column is wider than
    /// `CELL_MIN`.
    pub fn fitted(self, columns: usize) -> Self {
        self.fitted_from(0, columns)
    }

    /// Fits the table to the terminal, if the standard output is one. The first `kept` columns stay whole, because
    /// users copy their IDs.
    pub fn fitted_to_terminal(self, kept: usize) -> Self {
        match tcgetwinsize(std::io::stdout()) {
            Ok(size) if size.ws_col > 0 => self.fitted_from(kept, size.ws_col.into()),
            _ => self,
        }
    }

    fn fitted_from(mut self, kept: usize, columns: usize) -> Self {
        let mut widths = self.widths();
        let gaps = SEPARATOR.len() * COLUMNS.saturating_sub(1);
        while widths.iter().sum::<usize>() + gaps > columns {
            let Some(widest) = widths.iter_mut().skip(kept).max() else { break };
            if *widest <= CELL_MIN {
                break;
            }
            *widest -= 1;
        }
        for (cells, _) in &mut self.rows {
            for (cell, width) in cells.iter_mut().zip(widths) {
                *cell = shortened(cell, width);
            }
        }
        self
    }

    fn widths(&self) -> [usize; COLUMNS] {
        let mut widths = self.headings.map(str::len);
        for (cells, _) in &self.rows {
            for (width, cell) in widths.iter_mut().zip(cells) {
                *width = cell.chars().count().max(*width);
            }
        }
        widths
    }

    /// Writes the headings and all rows.
    pub fn write(self, output: &mut Output) -> Result<(), CommandError> {
        let (headings, rows) = self.lines();
        output.heading(headings)?;
        rows.into_iter().try_for_each(|(text, object)| output.line(text, || object))
    }

    /// Returns the heading line, and each row both as a line of text and as a JSON object.
    pub fn lines(self) -> (String, Vec<(String, Value)>) {
        let widths = self.widths();
        let line = |cells: &[&str]| {
            let cells = cells.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}"));
            cells.collect::<Vec<_>>().join(SEPARATOR).trim_end().to_owned()
        };
        let rows = self.rows.into_iter();
        let rows = rows.map(|(cells, object)| (line(&cells.each_ref().map(String::as_str)), object)).collect();
        (line(&self.headings), rows)
    }
}

/// Shortens a text to `width` characters. Cuts out the middle, because names often differ in their last characters.
fn shortened(text: &str, width: usize) -> String {
    let length = text.chars().count();
    if length <= width {
        return text.to_owned();
    }
    let (start, end) = (width / 2, width.saturating_sub(width / 2 + 1));
    text.chars().take(start).chain(['…']).chain(text.chars().skip(length - end)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_texts_are_shortened_in_their_middle() {
        assert_eq!(shortened("orders-eu-west-1", 16), "orders-eu-west-1");
        assert_eq!(shortened("orders-eu-west-1", 11), "order…est-1");
        assert_eq!(shortened("grüße-grüße", 4), "gr…e");
    }

    #[test]
    fn a_fitted_table_keeps_its_ids_whole() {
        let mut table = Table::new(&["RECORD", "REASON"]);
        table.row(["orders-eu-west-1/0@1234".to_owned(), "x".repeat(200)], Value::Null);
        assert_eq!(table.fitted_from(1, 36).lines().1[0].0, "orders-eu-west-1/0@1234  xxxxx…xxxxx");
    }
}
