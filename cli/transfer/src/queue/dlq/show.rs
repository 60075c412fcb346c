//! Prints dead letters as text or JSON.

use serde_json::{Value, json};
use tidelog_client::{DeadLetter, DeadLetters, FailedAttempt, QueueRecord, RecordSelection};
use tidelog_command::error::CommandError;
use tidelog_command::terminal::{Output, Quoted, Table, or_dash, printable};
use tidelog_command::views::queues::{letter_name, letter_position};
use tidelog_proto::queue::DLQ_PREFIX;
use tidelog_proto::text::Timestamp;
use tidelog_records::format::record_object;

use crate::queue::listing::{Listing, cell};

/// Lists the selected dead letters.
pub(super) async fn list(
    listing: &Listing,
    letters: &DeadLetters,
    selections: &[RecordSelection],
    output: &mut Output,
) -> Result<(), CommandError> {
    let row = |listed: QueueRecord| {
        let letter = DeadLetter::from(listed.record);
        let cells = [
            letter_name(&letter),
            cell(Some(letter.cause.as_bytes())),
            letter.attempts.to_string(),
            cell(letter.record.key.as_deref()),
            cell(letter.record.value.as_deref()),
            printable(&letter.reason),
        ];
        (cells, object(&letter))
    };
    let headings = ["RECORD", "CAUSE", "FAILURES", "KEY", "VALUE", "REASON"];
    listing.write(letters.queue(), selections, &headings, row, output).await
}

/// Writes a whole dead letter with its history.
pub(super) fn one(letter: &DeadLetter, output: &mut Output) -> Result<(), CommandError> {
    if output.is_json() {
        return output.line("", || object(letter));
    }
    let record = &letter.record;
    let mut fields = vec![
        ("record", letter_name(letter)),
        ("stored at", letter_position(letter)),
        ("timestamp", Timestamp(record.timestamp_ms).to_string()),
        ("cause", letter.cause.clone()),
        ("reason", letter.reason.clone()),
        ("failures", letter.attempts.to_string()),
        ("key", content(record.key.as_deref())),
    ];
    let headers = record.headers.iter().filter(|header| !header.key.starts_with(DLQ_PREFIX));
    fields.extend(headers.map(|header| ("header", format!("{}: {}", header.key, content(header.value)))));
    fields.push(match &letter.incomplete {
        Some(cause) => ("value", format!("not stored ({cause})")),
        None => ("value", content(record.value.as_deref())),
    });
    fields.iter().try_for_each(|(name, text)| output.heading(format_args!("{name:11}{}", printable(text))))?;
    if letter.history.is_empty() {
        return Ok(());
    }
    let mut table = Table::new(&["FAILED AT", "MEMBER", "CAUSE", "REASON"]);
    for FailedAttempt { time_ms, member, cause, reason } in &letter.history {
        let [member, cause, reason] =
            [member, cause, reason].map(|text| or_dash((!text.is_empty()).then(|| printable(text))));
        table.row([Timestamp(*time_ms).to_string(), member, cause, reason], Value::Null);
    }
    output.heading("")?;
    table.write(output)
}

/// Formats a key or value for display. Text is shown as it is, and binary data is quoted and escaped.
fn content(bytes: Option<&[u8]>) -> String {
    let text = bytes.and_then(|bytes| std::str::from_utf8(bytes).ok()).filter(|text| !text.is_empty());
    text.map_or_else(|| Quoted(bytes).to_string(), str::to_owned)
}

fn object(letter: &DeadLetter) -> Value {
    let failure = |it: &FailedAttempt| {
        let FailedAttempt { time_ms, member, cause, reason } = it;
        json!({ "time_ms": time_ms, "member": member, "cause": cause, "reason": reason })
    };
    let mut object = record_object(&letter.record);
    object["type"] = json!("dead_letter");
    object["source"] = json!(letter.source.as_ref().map(ToString::to_string));
    object["cause"] = json!(letter.cause);
    object["reason"] = json!(letter.reason);
    object["attempts"] = json!(letter.attempts);
    object["incomplete"] = json!(letter.incomplete);
    object["history"] = letter.history.iter().map(failure).collect();
    object
}
