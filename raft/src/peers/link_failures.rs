//! Reports links to other brokers that keep failing, with their cause.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_proto::ids::BrokerId;
use tokio::time::Instant;
use tonic::Status;

use super::connector::is_refused;

/// A shorter failure, as during a restart, is not reported.
const TOLERATED: Duration = Duration::from_secs(5);

/// How often a lasting failure is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The links that have failed since they last worked.
#[derive(Debug, Default)]
pub(super) struct LinkFailures(Mutex<BTreeMap<BrokerId, Failure>>);

#[derive(Debug)]
struct Failure {
    since: Instant,
    cause: String,
    /// Whether no process listens at the address, which needs no explanation.
    is_down: bool,
    logged_at: Option<Instant>,
}

impl LinkFailures {
    /// Notes a failed attempt to connect, and logs it if that is due.
    pub(super) fn note(&self, broker: BrokerId, address: &str, error: &Status) {
        let mut failures = self.0.lock();
        let new = || Failure { since: Instant::now(), cause: String::new(), is_down: false, logged_at: None };
        let failure = failures.entry(broker).or_insert_with(new);
        failure.cause = format!("{address}: {}", cause(error));
        failure.is_down = is_refused(error);
        if failure.since.elapsed() >= TOLERATED && failure.logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            failure.logged_at = Some(Instant::now());
            tracing::warn!(%broker, cause = failure.cause, "cannot connect to broker, will retry");
        }
    }

    pub(super) fn note_success(&self, broker: BrokerId) {
        if self.0.lock().remove(&broker).is_some_and(|failure| failure.logged_at.is_some()) {
            tracing::info!(%broker, "connected to broker again");
        }
    }

    /// Returns the address and the cause of each lasting failure, unless that broker is simply down.
    pub(super) fn lasting(&self) -> BTreeMap<BrokerId, String> {
        let failures = self.0.lock();
        let lasting = failures.iter().filter(|(_, failure)| !failure.is_down && failure.since.elapsed() >= TOLERATED);
        lasting.map(|(broker, failure)| (*broker, failure.cause.clone())).collect()
    }
}

/// Returns the innermost error. The outer ones say only "transport error".
fn cause(status: &Status) -> String {
    let innermost = std::iter::successors(status.source(), |error| (*error).source()).last();
    innermost.map_or_else(|| status.message().to_owned(), ToString::to_string)
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_lasting_failure_is_reported_with_its_cause_unless_the_broker_is_down() {
        let failures = LinkFailures::default();
        let [expired, down] = [2, 3].map(BrokerId::new);
        let error = |error| Status::from_error(Box::new(error));
        failures.note(expired, "b2:7420", &error(io::Error::other("the certificate has expired")));
        failures.note(down, "b3:7420", &error(io::ErrorKind::ConnectionRefused.into()));
        assert_eq!(failures.lasting(), BTreeMap::new());

        tokio::time::advance(TOLERATED).await;
        assert_eq!(failures.lasting(), BTreeMap::from([(expired, "b2:7420: the certificate has expired".to_owned())]));
        failures.note_success(expired);
        assert_eq!(failures.lasting(), BTreeMap::new());
    }
}
