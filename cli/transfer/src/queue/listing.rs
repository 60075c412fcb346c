//! Prints the records of a queue as a table, as JSON, or in the format given by `--format`.

use clap::Args;
use serde_json::Value;
use tidelog_client::{Queue, QueueRecord, RecordSelection};
use tidelog_command::error::{CommandError, UsageError};
use tidelog_command::terminal::{Output, Table, note, printable};
use tidelog_records::format::{FormatParts, OutputRecord};

/// The maximum number of table rows if `--count` is not set. Only tables need a limit, because they are held in memory
/// to align the columns. Other formats are streamed.
const ROWS_DEFAULT: u64 = 100;

/// The maximum number of records to fetch in one request.
const PAGE_RECORDS_MAX: u32 = 1_000;

/// The maximum number of characters in a table cell for a key, a value or a failure reason.
const CELL_CHARACTERS_MAX: usize = 48;

#[derive(Clone, Debug, Default, Args)]
pub(super) struct Listing {
    /// List at most N records [default: 100 in a table, otherwise all].
    #[arg(short = 'n', long, value_name = "N")]
    pub(super) count: Option<u64>,
    /// Print each record in this format instead of a table; see `tidelog consume --help` for the syntax.
    #[arg(short, long)]
    pub(super) format: Option<FormatParts>,
}

impl Listing {
    pub(super) fn check(&self, output: &Output) -> Result<(), UsageError> {
        if self.format.is_some() && output.is_json() { Err(UsageError::FormatAndJson) } else { Ok(()) }
    }

    /// Prints the selected records. `row` converts a record to its table cells and its JSON object.
    pub(super) async fn write<const COLUMNS: usize>(
        &self,
        queue: &Queue,
        selections: &[RecordSelection],
        headings: &[&'static str; COLUMNS],
        row: impl Fn(QueueRecord) -> ([String; COLUMNS], Value),
        output: &mut Output,
    ) -> Result<(), CommandError> {
        let format = self.format.clone().map(OutputRecord::Format);
        let is_table = format.is_none() && !output.is_json();
        let mut left = self.count.unwrap_or(if is_table { ROWS_DEFAULT } else { u64::MAX });
        let page_size = u32::try_from(left).unwrap_or(u32::MAX).saturating_add(1).min(PAGE_RECORDS_MAX);
        let (mut table, mut bytes, mut has_more) = (Table::new(headings), Vec::new(), false);
        for selection in selections {
            let mut pages = queue.records(selection.clone()).page_size(page_size);
            // Without --count, read past the default limit. If more records follow, warn that the list is cut off.
            while !has_more && (left > 0 || self.count.is_none()) && !output.is_closed() {
                let Some(mut page) = pages.next().await? else { break };
                has_more = page.len() as u64 > left;
                page.truncate(usize::try_from(left).unwrap_or(usize::MAX));
                left -= page.len() as u64;
                for listed in page {
                    if let Some(format) = &format {
                        bytes.clear();
                        format.write(&listed.record, &mut bytes);
                        output.bytes(&bytes)?;
                    } else if is_table {
                        table.row(row(listed).0, Value::Null);
                    } else {
                        output.line("", || row(listed).1)?;
                    }
                }
            }
        }
        if is_table {
            table.fitted_to_terminal(1).write(output)?;
        }
        if has_more && self.count.is_none() {
            output.flush()?;
            note(format_args!("only the first {ROWS_DEFAULT} records are listed; for more, add -n N or --output json"));
        }
        Ok(())
    }
}

/// Formats bytes as a one-line table cell, truncated if too long. Returns a dash if the bytes are missing or empty.
pub(super) fn cell(bytes: Option<&[u8]>) -> String {
    let Some(bytes) = bytes.filter(|bytes| !bytes.is_empty()) else { return "-".to_owned() };
    // Decode only enough bytes to overflow the cell by one character. A UTF-8 character has at most 4 bytes.
    let text = printable(&String::from_utf8_lossy(&bytes[..bytes.len().min(4 * (CELL_CHARACTERS_MAX + 1))]));
    match text.char_indices().nth(CELL_CHARACTERS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_is_one_short_line_without_control_characters() {
        assert_eq!(cell(Some(b"a\n\x1b[2J\xff")), "a\\n\\u{1b}[2J\u{fffd}");
        assert_eq!(cell(Some("ü".repeat(500).as_bytes())), "ü".repeat(CELL_CHARACTERS_MAX) + "…");
        assert_eq!(cell(None), "-");
    }
}
