//! Asks for confirmation before a deletion, if the user may have selected the wrong cluster by accident.

use std::fmt;
use std::io::{self, BufRead as _, IsTerminal as _, Write as _};

use clap::Args;

use crate::error::CommandError;
use crate::session::Cluster;

/// The flag that skips the confirmation prompt.
#[derive(Clone, Copy, Debug, Args)]
pub struct Confirmation {
    /// Delete without asking for confirmation. The prompt guards against deleting from the wrong cluster. It appears
    /// only at a terminal, when a `tidelog dev` cluster is running but a context or an environment variable selects
    /// another cluster.
    #[arg(short, long)]
    yes: bool,
}

impl Confirmation {
    /// Asks whether to delete `what` from this cluster, if the user may have meant the local one.
    ///
    /// # Errors
    /// The answer is not yes.
    pub fn ask(self, cluster: &Cluster, what: impl fmt::Display) -> Result<(), CommandError> {
        let has_terminal = io::stdin().is_terminal() && io::stderr().is_terminal();
        if self.yes || !has_terminal {
            return Ok(());
        }
        let Some(local) = cluster.overrides_local_cluster()? else { return Ok(()) };
        let question =
            format!("delete {what} from the cluster at {cluster}, not from the local one at {local}? [y/N] ");
        // A failure to print the prompt can be ignored, because nothing is deleted without an explicit yes.
        drop(io::stderr().write_all(question.as_bytes()));
        let mut answer = String::new();
        drop(io::stdin().lock().read_line(&mut answer));
        if is_yes(&answer) { Ok(()) } else { Err(CommandError::NotConfirmed { what: what.to_string() }) }
    }
}

fn is_yes(answer: &str) -> bool {
    ["y", "yes"].contains(&answer.trim().to_lowercase().as_str())
}

#[cfg(test)]
mod tests {
    use super::is_yes;

    #[test]
    fn only_yes_deletes() {
        assert!(["y\n", "Y\n", "yes\n", " Yes \r\n"].into_iter().all(is_yes));
        assert!(!["", "\n", "n\n", "yep\n", "delete\n"].into_iter().any(is_yes));
    }
}
