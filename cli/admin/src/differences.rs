//! The report of what applications will find changed after a promotion or a restore, and the losses that an operator accepts.

use std::collections::BTreeSet;

use clap::Args;
use serde_json::json;
use tidelog_client::Difference;
use tidelog_command::error::CommandError;
use tidelog_command::terminal::{Output, listed, printable};

/// How many topics a line of text names.
const TOPICS_MAX: usize = 5;

#[derive(Clone, Debug, Args)]
pub(crate) struct Accepted {
    /// Accept the losses of these kinds, which the report names in brackets.
    #[arg(long = "accept", value_name = "KIND,...", value_delimiter = ',')]
    pub(crate) kinds: Vec<String>,
}

impl Accepted {
    /// Returns the kinds of the losses that are not accepted, as `--accept` takes them; `None` if there are none.
    pub(crate) fn missing(&self, differences: &[Difference]) -> Option<String> {
        let losses = differences.iter().filter(|it| it.is_loss && !self.kinds.contains(&it.kind));
        let kinds: BTreeSet<&str> = losses.map(|loss| loss.kind.as_str()).collect();
        (!kinds.is_empty()).then(|| printable(&Vec::from_iter(kinds).join(",")))
    }
}

/// A line of the report.
pub struct Change<'a> {
    pub kind: &'a str,
    pub topics: &'a [String],
    pub group: Option<&'a str>,
    pub is_loss: bool,
    pub message: &'a str,
    pub remedy: &'a str,
}

pub fn write(differences: &[Difference], output: &mut Output) -> Result<(), CommandError> {
    for Difference { kind, topics, group, is_loss, message, remedy, .. } in differences {
        Change { kind, topics, group: group.as_deref(), is_loss: *is_loss, message, remedy }.write(output)?;
    }
    Ok(())
}

impl Change<'_> {
    pub fn write(&self, output: &mut Output) -> Result<(), CommandError> {
        let Self { kind, topics, group, is_loss, message, remedy } = *self;
        let severity = if is_loss { "loss" } else { "will differ" };
        let text = format!("{severity} [{kind}] {}{message}; {remedy}", self.subject());
        output.line(printable(&text), || {
            json!({
                "type": "change_at_switch",
                "kind": kind,
                "topics": topics,
                "group": group,
                "is_loss": is_loss,
                "message": message,
                "remedy": remedy,
            })
        })
    }

    fn subject(&self) -> String {
        let first = listed(self.topics.iter().take(TOPICS_MAX));
        match (self.group, self.topics.len()) {
            (Some(group), _) => format!("{group} on {first}: "),
            (None, 0) => String::new(),
            (None, ..=TOPICS_MAX) => format!("{first}: "),
            (None, count) => format!("{first} and {} more: ", count - TOPICS_MAX),
        }
    }
}
