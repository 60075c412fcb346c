//! Redrives or drops dead letters.
//!
//! A bulk change starts with a dry run, which puts the current end offsets of the dead-letter topic into the
//! confirmation form. The change stops at those offsets, so it does not affect dead letters that arrived after the dry
//! run.

use std::time::Duration;

use maud::{Html, html};
use tidelog_client::{ChangeSummary, DeadLetters, Offset, Pace, Position, Queue, QueueError, RecordSelection};
use tidelog_command::views::queues::{COMPACTION_WARNING, change_each};
use tidelog_command::views::text::{Counted, listed};
use tidelog_command::views::values;
use tokio::time::timeout;

use super::browse;
use super::matching::{CHANGES_MAX, Matching};
use crate::components::form::{Field, Form, check_confirmation, read_only};
use crate::content::{Codec, Query, Schemas};
use crate::request::{FieldError, Parameters, field, optional};
use crate::view::View;

/// The time limit of a dry run. A redrive is also rejected if its rate limit would make it take longer than this.
const DURATION_MAX: Duration = Duration::from_secs(30);

/// What to do with the selected dead letters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Redrive,
    Drop,
}

impl Action {
    pub(super) fn named(name: &str) -> Option<Self> {
        [Self::Redrive, Self::Drop].into_iter().find(|action| action.name() == name)
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Redrive => "redrive",
            Self::Drop => "drop",
        }
    }

    const fn done(self) -> &'static str {
        match self {
            Self::Redrive => "redriven",
            Self::Drop => "dropped",
        }
    }

    async fn run(
        self,
        letters: &DeadLetters,
        selection: RecordSelection,
        pace: Pace,
    ) -> Result<ChangeSummary, QueueError> {
        match self {
            Self::Redrive => letters.redrive(selection, pace).await,
            Self::Drop => letters.discard(selection, pace).await,
        }
    }

    /// Counts the dead letters that the action would change.
    async fn count(self, letters: &DeadLetters, selections: &[RecordSelection]) -> Result<ChangeSummary, FieldError> {
        let pace = Pace { rate: None, dry_run: true, limit: Some(CHANGES_MAX) };
        let counted = change_each(selections, pace, |selection, pace| self.run(letters, selection, pace));
        let late = |_| FieldError::form("the dry run takes too long for the console; use tidelog queue dlq");
        Ok(timeout(DURATION_MAX, counted).await.map_err(late)??)
    }

    /// Returns the URL of a page that reports how many dead letters were changed.
    fn address(self, queue: &Queue, ChangeSummary { selected, changed, copied }: ChangeSummary) -> String {
        let left = selected.saturating_sub(changed);
        format!("/queues/{}/dlq?done={}&count={changed}&copied={copied}&left={left}", queue.name(), self.done())
    }
}

/// Checks whether a request asks for a dry run. Automatic page refreshes do not count, so the dry run runs only once.
pub(super) fn is_dry_run(parameters: &Parameters) -> bool {
    parameters.contains_key("dry_run") && !parameters.contains_key("refresh")
}

/// If the URL parameter `dry_run` names an action, renders a preview of its effect and a form to confirm it.
pub(super) async fn dry_run(
    view: View<'_>,
    queue: &str,
    letters: &DeadLetters,
    codec: &Codec<'_>,
) -> Result<Option<Html>, FieldError> {
    let Some(action) = Action::named(view.parameter("dry_run")) else { return Ok(None) };
    let query = browse::query(view.parameters)?;
    let matching = matching(letters, &query, codec, letters.queue().offsets_at(Position::End).await?).await?;
    let summary = action.count(letters, &matching.selections).await?;
    let (form, selected) = (Form::new("apply", view.refusal), Counted(summary.selected, "dead letter", "dead letters"));
    let rate = Field { label: "Records per second", name: "rate", placeholder: "no limit", ..Field::default() };
    Ok(Some(html! {
        div.dry-run id="dry-run" {
            p { b { "Dry run: " (selected) " would be " (action.done()) "." } " Nothing was changed." }
            @if summary.selected == CHANGES_MAX || matching.is_cut {
                p { "That is the most for one step. Repeat it for the rest." }
            }
            (matching.skipped.warning(None))
            @if summary.copied > 0 {
                p.problem {
                    (Counted(summary.copied, "original record is", "original records are"))
                    " deleted. A redrive produces copies to the queue's topic, which its consumer groups read too."
                }
            }
            @if action == Action::Redrive && summary.selected > 0 && letters.is_source_compacted() {
                p.problem { "The queue's topic is compacted: " (COMPACTION_WARNING) "." }
            }
            @if !view.may_change {
                (read_only("tidelog queue dlq"))
            } @else if summary.selected > 0 {
                form method="post" action={ "/queues/" (queue) "/dlq/" (action.name()) } {
                    input type="hidden" name="dry_run" value=(action.name());
                    input type="hidden" name="filter" value=(query.as_str());
                    input type="hidden" name="now" value=[query.now_ms()];
                    input type="hidden" name="ends" value=(listed(&matching.ends));
                    @match action {
                        Action::Redrive => { (form.input(rate)) button { "Redrive " (selected) } },
                        Action::Drop => { (form.confirmation(queue)) button.danger { "Drop " (selected) } },
                    }
                }
            }
        }
    }))
}

/// Performs the action that the user confirmed after a dry run, and returns the URL of the dead-letter list.
pub(super) async fn apply(
    queue: &Queue,
    schemas: &Schemas,
    action: Action,
    fields: &Parameters,
) -> Result<String, FieldError> {
    let end = |text: &str| text.trim().parse().ok().filter(|end| *end <= Offset::MAX.get());
    let ends: Option<Vec<u64>> = field(fields, "ends").split(',').map(end).collect();
    let ends = ends.ok_or_else(|| FieldError::form("the form has invalid offsets; repeat the dry run"))?;
    let query = browse::query(fields)?;
    let (letters, rate) = (queue.dead_letters().await?, optional(fields, "rate", values::record_rate)?);
    if action == Action::Drop {
        check_confirmation("queue", queue.name(), fields)?;
    }
    let selections = matching(&letters, &query, &Codec::new(schemas, queue.topic()), ends).await?.selections;
    if let Some(rate) = rate
        && action.count(&letters, &selections).await?.selected as f64 > rate * DURATION_MAX.as_secs_f64()
    {
        let (seconds, name) = (DURATION_MAX.as_secs(), queue.name());
        let message = format!("this takes over {seconds} s; raise the rate, or run: tidelog queue dlq {name} redrive");
        return Err(FieldError::new("rate", message));
    }
    let pace = Pace { rate, dry_run: false, limit: Some(CHANGES_MAX) };
    let summary = change_each(&selections, pace, |selection, pace| action.run(&letters, selection, pace)).await?;
    Ok(action.address(queue, summary))
}

/// Redrives or drops one dead letter, and returns the URL of the dead-letter list.
pub(super) async fn apply_to_one(
    queue: &Queue,
    action: Action,
    (partition, offset): (u32, u64),
) -> Result<String, FieldError> {
    let (letters, selection) = (queue.dead_letters().await?, RecordSelection::record(partition, offset));
    Ok(action.address(queue, action.run(&letters, selection, Pace::default()).await?))
}

/// Selects the dead letters that match `query`, within the time limit.
async fn matching(
    letters: &DeadLetters,
    query: &Query,
    codec: &Codec<'_>,
    ends: Vec<u64>,
) -> Result<Matching, FieldError> {
    let late = |_| FieldError::form("the search takes too long for the console; use tidelog queue dlq");
    timeout(DURATION_MAX, Matching::find(letters, query, codec, ends)).await.map_err(late)?
}
