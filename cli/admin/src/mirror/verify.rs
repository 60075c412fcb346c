//! `tidelog mirror verify`.

use std::time::Duration;

use clap::Args;
use futures_util::{StreamExt as _, stream};
use serde_json::json;
use tidelog_client::{Admin, MirrorDescription, MirrorState};
use tidelog_command::error::{CommandError, MirrorError};
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::Connection;
use tidelog_command::terminal::{Counted, Output, Progress, note};
use tidelog_command::views::mirrors::{Summary, is_surveyed, problems};
use tokio::time::{Instant, sleep};

use crate::differences::{self, Accepted};

/// How many partitions are compared at a time.
const AT_ONCE: usize = 4;

/// How long the command waits for a new mirror to read the source's configs and groups, and how often it asks.
const SURVEY_WAIT: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, Args)]
pub struct Verify {
    /// Name of the mirror.
    name: String,
    /// Topics to compare [default: all].
    topics: Vec<String>,
    #[command(flatten)]
    accepted: Accepted,
    #[command(flatten)]
    connection: Connection,
}

impl Verify {
    pub(super) async fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let admin = &self.connection.admin().await?;
        let described = self.describe(admin).await?;
        let partitions = &described.partitions;
        let mut output = Output::new(options.output);
        // The last report comes first, because the comparison fails if the source is gone.
        differences::write(&described.differences, &mut output)?;
        output.flush()?;

        let progress = Progress::step("partitions", partitions.len(), options.quiet);
        let calls = stream::iter(partitions).map(|it| async move { (it, admin.verify_mirror(&self.name, it).await) });
        let mut results = calls.buffered(AT_ONCE);
        let mut equal = 0;
        let mut compacted = 0;
        let mut differing = 0;
        while let Some((it, verified)) = results.next().await {
            let verified = verified?;
            progress.advance(1);
            equal += verified.equal;
            compacted += verified.compacted;
            if let Some(message) = verified.difference {
                differing += 1;
                let object =
                    json!({ "type": "difference", "topic": it.topic, "partition": it.partition, "message": message });
                progress.aside(|| output.line(format_args!("{}/{}: {message}", it.topic, it.partition), || object))?;
            }
        }
        progress.finish();

        let problems = problems(&described);
        super::show::write_problems(&problems, &mut output)?;
        if !is_surveyed(&described) && !described.mirror.is_promoted {
            note("the brokers have not read all configs and groups of the source, so more may differ");
        }
        let Summary { state, lag, .. } = Summary::of(partitions);
        let mut text = format!(
            "{} equal in {}",
            Counted(equal, "record is", "records are"),
            Counted(partitions.len() as u64, "partition", "partitions")
        );
        for part in [
            Counted(differing, "partition differs", "partitions differ"),
            Counted(compacted, "record is compacted on one side", "records are compacted on one side"),
            Counted(lag.unwrap_or(0), "offset was not copied", "offsets were not copied"),
        ] {
            if part.0 > 0 {
                text += &format!("; {part}");
            }
        }
        if lag.is_none() && state != MirrorState::Promoted {
            text += &format!("; the source may have more, because the state is {state}");
        }
        output.line(text, || json!({ "type": "verified", "equal": equal, "compacted": compacted, "differing": differing, "lag": lag }))?;
        output.finish()?;
        let has_losses = self.accepted.missing(&described.differences).is_some();
        Ok(if differing == 0 && problems.is_empty() && !has_losses { Outcome::Done } else { Outcome::Damaged })
    }

    /// Describes the chosen topics of the mirror.
    async fn describe(&self, admin: &Admin) -> Result<MirrorDescription, CommandError> {
        let mut described = surveyed(admin, &self.name).await?;
        if let Some(topic) = self.topics.iter().find(|name| described.partitions.iter().all(|it| it.topic != **name)) {
            return Err(MirrorError::NoTopic { name: self.name.clone(), topic: topic.clone() }.into());
        }
        if self.topics.is_empty() {
            described.partitions.retain(|partition| partition.state != MirrorState::Orphaned);
        } else {
            let is_chosen = |topic: &String| self.topics.contains(topic);
            described.partitions.retain(|partition| is_chosen(&partition.topic));
            described.differences.retain(|it| it.topics.is_empty() || it.topics.iter().any(is_chosen));
            described.problems.clear();
        }
        Ok(described)
    }
}

/// Describes a mirror, after giving a new one some time to read its source.
pub(super) async fn surveyed(admin: &Admin, name: &str) -> Result<MirrorDescription, CommandError> {
    let began = Instant::now();
    let mut described = admin.describe_mirror(name).await?;
    let will_survey = |it: &MirrorDescription| !it.mirror.is_paused && !it.mirror.is_promoted && it.problems.is_empty();
    while !is_surveyed(&described) && will_survey(&described) && began.elapsed() < SURVEY_WAIT {
        sleep(POLL).await;
        described = admin.describe_mirror(name).await?;
    }
    Ok(described)
}
