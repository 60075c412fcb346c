//! Shows what a command would lose, before it changes anything.
//!
//! `--dry-run` prints the losses as the result. Without it, a terminal gets them as notes. Scripts get neither more
//! output nor a question, and do not wait for the lookups.

pub mod readers;
pub mod records;

use std::fmt::Display;
use std::io::{self, IsTerminal as _};
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::error::CommandError;
use crate::terminal::{Output, note};

/// How long the lookups may delay a command. A deletion may be the remedy for a cluster that hardly answers.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The flag that turns a command into its preview.
#[derive(Clone, Copy, Debug, Args)]
pub struct Preview {
    /// Show what would be lost, but change nothing.
    #[arg(long)]
    dry_run: bool,
}

/// One thing that a command would lose.
pub struct Loss {
    text: String,
    object: Value,
}

/// The result of looking up what a command would lose.
pub type Losses = Result<Vec<Loss>, CommandError>;

impl Preview {
    /// Shows the losses. Returns true after a dry run, which must change nothing.
    pub async fn ends_with(
        self,
        losses: impl Future<Output = Losses>,
        output: &mut Output,
    ) -> Result<bool, CommandError> {
        if !self.dry_run {
            announce(losses).await;
            return Ok(false);
        }
        let losses = losses.await?;
        let count = losses.len();
        for Loss { text, object } in losses {
            output.line(text, || object)?;
        }
        if count == 0 {
            output.heading("nothing would be lost now")?;
        }
        output.line("nothing was changed: this was a dry run", || json!({ "type": "dry_run", "loss_count": count }))?;
        Ok(true)
    }
}

impl Loss {
    /// `object` names the subject. Its field `records` is null if the number is unknown.
    pub fn new(text: impl Display, mut object: Value) -> Self {
        let text = text.to_string();
        object["type"] = json!("loss");
        object["message"] = json!(text);
        Self { text, object }
    }
}

/// Prints the losses at a terminal. A failed lookup does not stop the command.
pub async fn announce(losses: impl Future<Output = Losses>) {
    if !io::stderr().is_terminal() {
        return;
    }
    match timeout(LOOKUP_TIMEOUT, losses).await {
        Ok(Ok(losses)) => losses.iter().for_each(|loss| note(&loss.text)),
        Ok(Err(error)) => note(format_args!("what this loses is unknown: {error}")),
        Err(_) => note("what this loses is unknown: the cluster has not answered in time"),
    }
}
