//! `tidelog cluster health`: checks brokers and partitions.

use std::time::Duration;

use clap::Args;
use serde_json::json;
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{Connection, POLL_INTERVAL};
use tidelog_command::terminal::Output;
use tidelog_command::views::health::{Findings, look_at};
use tidelog_records::output::closed;
use tokio::time::{Instant, sleep};

use super::outage::Reachable;

/// A check describes every partition, so a large cluster gets a longer pause before the next.
const PAUSE_PER_PARTITION: Duration = Duration::from_micros(500);

#[derive(Clone, Debug, Args)]
pub struct Health {
    /// Repeat the check and print what changes. Runs until interrupted, unless --exit-when-healthy is set.
    #[arg(long)]
    watch: bool,
    /// Repeat the check until the cluster is healthy, then exit.
    #[arg(long)]
    exit_when_healthy: bool,
    /// With --exit-when-healthy, exit with code 10 if the cluster is not healthy after this time.
    #[arg(long, value_name = "SECONDS", requires = "exit_when_healthy")]
    timeout: Option<u64>,
    #[command(flatten)]
    connection: Connection,
}

impl Health {
    pub(super) async fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        tokio::select! {
            outcome = self.check_until_done(options) => outcome,
            () = closed(), if self.watch => Ok(Outcome::Done),
        }
    }

    async fn check_until_done(&self, options: Options) -> Result<Outcome, CommandError> {
        let deadline = self.timeout.map(|seconds| Instant::now() + Duration::from_secs(seconds));
        let mut printed = None;
        loop {
            let findings = self.check().await?;
            let is_healthy = findings.problems.is_empty();
            let pause = PAUSE_PER_PARTITION * u32::try_from(findings.partition_count).unwrap_or(u32::MAX);
            let is_over = deadline.is_some_and(|deadline| Instant::now() >= deadline);
            let mut continues = if self.exit_when_healthy { !is_healthy && !is_over } else { self.watch };
            if findings.is_refused {
                return print(&findings, options).map(|_| Outcome::Denied);
            }
            if (self.watch || !continues) && printed.as_ref() != Some(&findings) {
                continues &= !print(&findings, options)?;
                printed = Some(findings);
            }
            if !continues {
                return Ok(if is_healthy { Outcome::Done } else { Outcome::NotHealthy });
            }
            sleep(POLL_INTERVAL.max(pause)).await;
        }
    }

    /// Checks the cluster once.
    async fn check(&self) -> Result<Findings, CommandError> {
        let reachable = Reachable::ask(&self.connection).await?;
        let Some(client) = &reachable.client else {
            let mut findings = Findings::default();
            findings.problem("cluster", reachable.outage());
            return Ok(findings);
        };
        Ok(look_at(client).await)
    }
}

/// Prints all findings. Returns `true` if the reader has closed standard output.
fn print(findings: &Findings, options: Options) -> Result<bool, CommandError> {
    let mut output = Output::new(options.output);
    for (text, object) in &findings.problems {
        output.line(text, || object.clone())?;
    }
    let (text, object) = findings.sum();
    output.line(text, || object)?;
    // The problems come first: a broker that waits for the cluster version refuses the suggested upgrade.
    if let Some((text, object)) = findings.hint.as_ref().filter(|_| findings.problems.is_empty()) {
        output.line(text, || object.clone())?;
    }
    for text in &findings.warnings {
        output.line(format_args!("warning: {text}"), || json!({ "type": "warning", "warning": text }))?;
    }
    output.flush()?;
    Ok(output.is_closed())
}
