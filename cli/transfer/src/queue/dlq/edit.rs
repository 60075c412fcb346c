//! `tidelog queue dlq QUEUE edit`.

use std::io::{self, IsTerminal as _};
use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use bytes::Bytes;
use clap::Args;
use tidelog_client::{DeadLetter, DeadLetters, Queue};
use tidelog_command::error::{CommandError, QueueCommandError, UsageError};
use tidelog_command::flags::values;
use tidelog_command::terminal::{Output, note};
use tidelog_command::views::queues::is_redriven;
use tidelog_records::copy::new_record;
use tidelog_records::input::read_bytes;

use super::letter_id::LetterId;
use crate::queue::task::id_object;

#[derive(Clone, Debug, Args)]
pub(super) struct Edit {
    /// ID of the dead letter, as the `list` subcommand prints it: TOPIC/PARTITION@OFFSET.
    record: LetterId,
    /// New value.
    #[arg(short, long, value_name = "TEXT", allow_hyphen_values = true)]
    value: Option<String>,
    /// Read the new value from this file; `-` means standard input.
    #[arg(long, conflicts_with = "value", value_parser = values::path())]
    file: Option<PathBuf>,
    /// New key.
    #[arg(short, long, allow_hyphen_values = true)]
    key: Option<String>,
    /// Header to add or replace. Can be repeated.
    #[arg(short = 'H', long, value_name = "NAME:VALUE", value_parser = values::header)]
    header: Vec<(String, String)>,
    /// Header to remove. Can be repeated.
    #[arg(long, value_name = "NAME")]
    remove_header: Vec<String>,
}

impl Edit {
    pub(super) async fn run(
        &self,
        queue: &Queue,
        letters: &DeadLetters,
        output: &mut Output,
    ) -> Result<(), CommandError> {
        let (letter, topic) = (self.record.find(queue, letters).await?, queue.topic());
        let is_kept = |name: &str| name == "amqp-properties" && self.remove_header.iter().all(|other| other != name);
        let has_new_headers = !self.header.is_empty() || !self.remove_header.is_empty();
        if has_new_headers && letter.record.headers.iter().any(|header| is_kept(header.key)) {
            return Err(UsageError::AmqpHeaders.into());
        }
        note(format_args!("an edited record is produced to topic {topic}, so its consumer groups read it too"));
        let key = self.key.clone().map(Bytes::from).or_else(|| letter.record.key.clone());
        let is_replaced = |name: &String| self.header.iter().any(|(other, _)| other == name);
        let headers = letter.record.headers.iter().filter(|header| is_redriven(header.key));
        let headers = headers.map(|header| (header.key.to_owned(), header.value.map(Bytes::copy_from_slice)));
        let kept = headers.filter(|(name, _)| !is_replaced(name) && !self.remove_header.contains(name));
        let added = self.header.iter().map(|(name, value)| (name.clone(), Some(value.clone().into())));
        let record = new_record(topic, key, self.value(&letter)?, kept.chain(added));
        let task = letters.redrive_edited(&letter, record).await?;
        output.line(format_args!("dead letter {} is redriven as task {task}", self.record), || id_object(&task))
    }

    fn value(&self, letter: &DeadLetter) -> Result<Option<Bytes>, CommandError> {
        let has_other_changes = self.key.is_some() || !self.header.is_empty() || !self.remove_header.is_empty();
        match (&self.value, &self.file) {
            (Some(value), _) => Ok(Some(value.clone().into())),
            (None, Some(path)) => Ok(Some(read_bytes(path)?)),
            (None, None) if has_other_changes && letter.incomplete.is_none() => Ok(letter.record.value.clone()),
            (None, None) => in_editor(letter.record.value.as_deref().unwrap_or_default()).map(Some),
        }
    }
}

/// Opens a value in the user's editor, and returns the changed value.
fn in_editor(value: &[u8]) -> Result<Bytes, CommandError> {
    let editor = ["VISUAL", "EDITOR"].iter().find_map(|name| env::var(name).ok().filter(|text| !text.is_empty()));
    let editor = editor.or_else(|| io::stdin().is_terminal().then(|| "vi".to_owned())).ok_or(UsageError::NoEditor)?;
    let suffix = if matches!(value.first(), Some(b'{' | b'[')) { ".json" } else { ".txt" };
    let file = tempfile::Builder::new().prefix("dead-letter-").suffix(suffix).tempfile();
    let file = file.map_err(CommandError::at(&env::temp_dir()))?;
    fs::write(&file, value).map_err(CommandError::at(file.path()))?;
    // The variable may contain arguments, as in `code --wait`.
    let status = Command::new("sh").args(["-c", &format!("{editor} \"$1\""), "sh"]).arg(file.path()).status();
    if !status.is_ok_and(|status| status.success()) {
        return Err(QueueCommandError::Editor { editor }.into());
    }
    let saved = read_bytes(file.path())?;
    let edited = without_additions(value, &saved);
    if edited == value || edited.is_empty() {
        return Err(QueueCommandError::NotEdited.into());
    }
    Ok(saved.slice_ref(edited))
}

/// Removes a byte order mark or a final line break if the editor added it. Keeps those that the original had.
fn without_additions<'a>(original: &[u8], mut saved: &'a [u8]) -> &'a [u8] {
    let mark = "\u{feff}".as_bytes();
    if !original.starts_with(mark) {
        saved = saved.strip_prefix(mark).unwrap_or(saved);
    }
    if !original.ends_with(b"\n") {
        saved = saved.strip_suffix(b"\r\n").or_else(|| saved.strip_suffix(b"\n")).unwrap_or(saved);
    }
    saved
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn additions_of_editors_are_not_part_of_the_value() {
        for (original, saved, expected) in [("a", "b\n", "b"), ("a", "\u{feff}b\r\n", "b"), ("a\n", "b\n", "b\n")] {
            assert_eq!(without_additions(original.as_bytes(), saved.as_bytes()), expected.as_bytes());
        }
    }
}
