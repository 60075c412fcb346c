//! `tidelog queue dlq QUEUE redrive` and `drop`.

use std::collections::BTreeSet;

use clap::Args;
use serde_json::json;
use tidelog_client::{ChangeSummary, DeadLetters, Filter, Pace, Queue, RecordSelection};
use tidelog_command::error::{CommandError, QueueCommandError};
use tidelog_command::flags::values;
use tidelog_command::losses::{Loss, announce};
use tidelog_command::session::{Cluster, Confirmation};
use tidelog_command::terminal::{Counted, Output, note};
use tidelog_command::views::queues::{COMPACTION_WARNING, change_each};

use super::letter_id::LetterId;
use super::show;
use crate::queue::listing::Listing;
use crate::queue::replay::Pacing;

#[derive(Clone, Debug, Args)]
pub(super) struct Selected {
    /// IDs of the dead letters, as the `list` subcommand prints them: TOPIC/PARTITION@OFFSET.
    #[arg(value_name = "RECORD", conflicts_with = "filter")]
    records: Vec<LetterId>,
    /// Select the dead letters that match this expression; see `tidelog consume --help` for the syntax.
    #[arg(long, value_name = "EXPR", value_parser = values::filter)]
    filter: Option<Filter>,
    #[command(flatten)]
    pacing: Pacing,
}

#[derive(Clone, Debug, Args)]
#[command(group = clap::ArgGroup::new("selection").args(["records", "filter", "all"]).required(true))]
#[command(override_usage = "tidelog queue dlq <QUEUE> drop [OPTIONS] <RECORD...|--filter EXPR|--all>")]
pub(super) struct Discard {
    /// Drop all dead letters.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    selected: Selected,
    #[command(flatten)]
    confirmation: Confirmation,
}

impl Selected {
    pub(super) async fn redrive(
        &self,
        queue: &Queue,
        letters: &DeadLetters,
        output: &mut Output,
    ) -> Result<(), CommandError> {
        let (selections, pace) = (self.select(queue, letters, output).await?, self.pacing.pace());
        let redrive = |pace| change_each(&selections, pace, |selection, pace| letters.redrive(selection, pace));
        let planned = redrive(Pace { dry_run: true, ..pace }).await?;
        if planned.copied > 0 {
            note(format_args!(
                "{} deleted; a redrive produces copies to topic {}, which its consumer groups read too",
                Counted(planned.copied, "original record is", "original records are"),
                queue.topic()
            ));
        }
        if planned.selected > 0 && letters.is_source_compacted() {
            note(format_args!("topic {} is compacted: {COMPACTION_WARNING}", queue.topic()));
        }
        let summary = if pace.dry_run { planned } else { redrive(pace).await? };
        self.report("redriven", queue, &summary, output)?;
        match summary.selected.saturating_sub(summary.changed) {
            count @ 1.. if !pace.dry_run => {
                Err(QueueCommandError::NotRedriven { queue: queue.name().to_owned(), count }.into())
            }
            _ => Ok(()),
        }
    }

    /// Converts the RECORD arguments or --filter to record selections. In a dry run, also prints the selected dead
    /// letters. Fails if a RECORD argument names no dead letter.
    async fn select(
        &self,
        queue: &Queue,
        letters: &DeadLetters,
        output: &mut Output,
    ) -> Result<Vec<RecordSelection>, CommandError> {
        let mut selections = Vec::new();
        for record in self.records.iter().collect::<BTreeSet<_>>() {
            record.find(queue, letters).await?;
            selections.push(record.selection(queue, letters));
        }
        if selections.is_empty() {
            let filter = self.filter.as_ref().map(|filter| filter.as_str().to_owned());
            selections.push(RecordSelection { filter, ..RecordSelection::default() });
        }
        self.pacing.check_readable(letters.queue(), &selections).await?;
        if let Pace { dry_run: true, limit, .. } = self.pacing.pace() {
            show::list(&Listing { count: limit, format: None }, letters, &selections, output).await?;
        }
        Ok(selections)
    }

    fn report(
        &self,
        done: &str,
        queue: &Queue,
        summary: &ChangeSummary,
        output: &mut Output,
    ) -> Result<(), CommandError> {
        let dry_run = self.pacing.pace().dry_run;
        let text = if dry_run {
            let selected = Counted(summary.selected, "dead letter", "dead letters");
            format!("{selected} would be {done}; nothing was changed: this was a dry run")
        } else {
            format!("queue {}: {} {done}", queue.name(), Counted(summary.changed, "dead letter", "dead letters"))
        };
        output.line(text, || {
            json!({
                "type": done,
                "queue": queue.name(),
                "selected": summary.selected,
                "changed": summary.changed,
                "copied": summary.copied,
                "dry_run": dry_run,
            })
        })
    }
}

impl Discard {
    pub(super) async fn run(
        &self,
        cluster: &Cluster,
        queue: &Queue,
        letters: &DeadLetters,
        output: &mut Output,
    ) -> Result<(), CommandError> {
        for record in &self.selected.records {
            record.check_unique(queue, letters).await?;
        }
        let (selections, pace) = (self.selected.select(queue, letters, output).await?, self.selected.pacing.pace());
        let discard = |pace| change_each(&selections, pace, |selection, pace| letters.discard(selection, pace));
        if !pace.dry_run {
            let losses = async {
                let records = discard(Pace { dry_run: true, ..pace }).await?.selected;
                let text = format!("queue {} loses {}", queue.name(), Counted(records, "dead letter", "dead letters"));
                Ok(vec![Loss::new(text, json!({ "queue": queue.name(), "records": records }))])
            };
            announce(losses).await;
            let which = if self.all { "the backlog" } else { "a selection" };
            self.confirmation.ask(cluster, format_args!("{which} of dead letters of queue {}", queue.name()))?;
        }
        let summary = discard(pace).await?;
        self.selected.report("dropped", queue, &summary, output)
    }
}
