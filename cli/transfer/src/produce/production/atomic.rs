//! `tidelog produce --atomic`: sends the input in one transaction, and commits only if all of it was sent.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use tidelog_client::Transaction;
use tidelog_proto::text::DurationText;
use tidelog_records::runtime::{Interrupt, hangups};
use tidelog_records::{Progress, RunError};
use tokio::time::timeout;

use super::{Production, Sending, Sink};

/// How long the command waits for a signal after the end of a pipe. Ctrl-C also ends the program that
/// writes into the pipe, and the end of its output may arrive before the signal.
const SIGNAL_GRACE: Duration = Duration::from_millis(100);

impl Production<'_> {
    /// Sends all records in a transaction with this timeout, and commits it. Returns the number of records and of input
    /// bytes. `objection` runs before the commit, and returns a reason to abort instead.
    ///
    /// # Errors
    /// A file cannot be opened, or the transaction is not known to be committed.
    pub(crate) async fn send_atomically(
        &self,
        transaction: Transaction<'_>,
        transaction_timeout: Duration,
        objection: LocalBoxFuture<'_, Option<String>>,
        progress: &dyn Progress,
        interrupt: &mut Interrupt,
    ) -> Result<(u64, u64), RunError> {
        let (mut sending, mut hangups) = (self.sending(progress), hangups()?);
        let sent = async {
            let stopped = self.send_chunks(Sink::Transaction(&transaction), &mut sending, interrupt).await?;
            let is_pipe = |file: &PathBuf| file == Path::new("-") || !file.is_file();
            if stopped.is_none() && self.values.is_empty() && self.files.iter().any(is_pipe) {
                drop(timeout(SIGNAL_GRACE, interrupt.asked()).await);
            }
            Ok::<_, RunError>(if let Some(stop) = stopped { Some(stop.cause()) } else { objection.await })
        };
        let cause = tokio::select! {
            biased;
            Some(()) = async { hangups.as_mut()?.recv().await } => Some("the terminal was closed".to_owned()),
            cause = sent => cause?,
        };
        if let Some(cause) = cause.or_else(|| interrupt.is_asked().then(|| "interrupted".to_owned())) {
            let waiting = match transaction.abort().await {
                Err(error) if !error.is_fenced() => format!("; consumers wait for the timeout, because {error}"),
                _ => String::new(),
            };
            let late = lateness(&sending, transaction_timeout);
            return Err(RunError::Produce(format!("{cause}; no record was stored{late}{waiting}")));
        }
        // After a failed record, the commit aborts, and returns the error of that record.
        match transaction.commit().await {
            Ok(()) => Ok((sending.deliveries.counts().acked + sending.deliveries.waiting(), sending.bytes)),
            Err(error) if error.is_outcome_unknown() => Err(RunError::CommitUnknown(error.to_string())),
            Err(error) => {
                let late = lateness(&sending, transaction_timeout);
                Err(RunError::Produce(format!("{error}; no record was stored{late}")))
            }
        }
    }
}

/// Returns the remedy if the timeout of the transaction has passed.
fn lateness(sending: &Sending<'_>, transaction_timeout: Duration) -> String {
    if sending.first_sent_at.is_none_or(|at| at.elapsed() < transaction_timeout) {
        return String::new();
    }
    format!("; the input took longer than {}, so raise --transaction-timeout", DurationText(transaction_timeout))
}
