//! `tidelog tier claim`.

use clap::Args;
use serde_json::json;
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::Connection;
use tidelog_command::terminal::Output;

use crate::differences::{self, Accepted};

#[derive(Clone, Debug, Args)]
pub struct Claim {
    /// Only show what would be lost.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    accepted: Accepted,
    #[command(flatten)]
    connection: Connection,
}

impl Claim {
    pub(super) async fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let admin = self.connection.admin().await?;
        let Some(losses) = admin.check_tier_claim().await? else {
            return options.print_line("this cluster has the lease on its objects", || json!({ "type": "held" }));
        };
        let mut output = Output::new(options.output);
        differences::write(&losses, &mut output)?;
        output.flush()?;
        if self.dry_run {
            let text = "to continue with these brokers instead, run: tidelog tier claim --accept records";
            output.line(text, || json!({ "type": "would_claim" }))?;
        } else if let Some(kinds) = self.accepted.missing(&losses) {
            return Err(CommandError::NotClaimed { kinds });
        } else {
            admin.claim_tier().await?;
            output.line("the lease is claimed, and the brokers upload again", || json!({ "type": "claimed" }))?;
        }
        output.finish().map(|()| Outcome::Done)
    }
}
