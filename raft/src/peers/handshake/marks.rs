//! Exchanges and checks the [marks](crate::directory::marks) of data directories.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use tidelog_proto::api::peer;
use tidelog_proto::api::peer::answer::Message as Reply;
use tidelog_proto::api::peer::request::Message;
use tidelog_proto::ids::BrokerId;
use tokio::time::timeout;
use tonic::Status;

use super::processes::FORK_ADVICE;
use crate::peers::Peers;
use crate::tasks::blocking;

/// How long a broker waits for the mark of another.
const MARK_TIMEOUT: Duration = Duration::from_secs(2);

/// Marks the refusal of a directory's mark. It is final, whichever broker sends it.
const OUTDATED: &str = "tidelog-outdated-directory";

impl Peers {
    /// Stores the marks of the other brokers' directories, and advances that of this one. Call it regularly, once the
    /// broker has registered. With `is_last`, the others advance first, so that this broker will recognize every copy
    /// that was made before its shutdown.
    ///
    /// # Errors
    /// The marks could not be written.
    pub fn exchange_marks(&self, is_last: bool) -> BoxFuture<'_, io::Result<()>> {
        async move {
            self.0.marks.admit();
            let others = self.others();
            if others.is_empty() {
                return Ok(());
            }
            let connected = others.into_iter().filter(|broker| self.link(*broker).urgent.is_open());
            join_all(connected.map(|broker| self.fetch_mark(broker, is_last))).await;
            self.advance_mark().await
        }
        .boxed()
    }

    /// Returns the brokers that take part in the cluster with an older copy of their data directory.
    #[must_use]
    pub fn restored_brokers(&self) -> BTreeSet<BrokerId> {
        self.0.marks.restored()
    }

    /// Asks the live brokers for their marks, and checks whether any has run on an older copy of its data directory.
    pub async fn meets_restored_broker(&self) -> bool {
        let others = self.others();
        let live = others.iter().filter(|broker| !self.is_down(**broker));
        join_all(live.map(|broker| self.fetch_mark(*broker, false))).await;
        self.0.marks.has_met_restored(&others)
    }

    /// Checks whether this broker has ever found another on an older copy, also in an earlier run.
    #[must_use]
    pub fn has_ever_met_restored_broker(&self) -> bool {
        self.0.marks.has_ever_met_restored()
    }

    async fn fetch_mark(&self, broker: BrokerId, advance: bool) {
        let message = Some(Message::Mark(peer::MarkRequest { advance }));
        let link = self.link(broker);
        let reply = link.urgent.ask(peer::Request { message, ..peer::Request::default() }, MARK_TIMEOUT);
        if let Ok(Some(Reply::Mark(mark))) = timeout(MARK_TIMEOUT, reply).await {
            self.0.marks.note(broker, mark);
        }
    }

    async fn advance_mark(&self) -> io::Result<()> {
        let peers = self.clone();
        blocking(move || peers.0.marks.advance()).await?
    }

    pub(crate) async fn answer_mark(&self, request: peer::MarkRequest) -> Option<Reply> {
        // A new series is stored before another broker learns it. Otherwise, a crash would make this one look like a copy.
        if request.advance || self.0.marks.own().count == 0 {
            self.advance_mark().await.ok()?;
        }
        self.0.marks.to_store().map(Reply::Mark)
    }

    /// Rejects a broker that starts on an older copy of its data directory.
    pub(crate) fn check_mark(&self, caller: BrokerId, mark: Option<peer::DirectoryMark>) -> Result<(), Status> {
        if !mark.is_some_and(|mark| self.0.marks.is_outdated(caller, mark)) {
            return Ok(());
        }
        let mut status = Status::failed_precondition(format!(
            "the data directory of broker {caller} is an older copy, which may lack votes and acknowledged records; \
             run tidelog cluster replace {caller}, then start it with an empty directory; {FORK_ADVICE}"
        ));
        status.metadata_mut().insert(OUTDATED, 1_u32.into());
        Err(status)
    }

    /// Records another broker's refusal of this one, if it is about the mark.
    pub(crate) fn note_refusal(&self, status: &Status) {
        if status.metadata().contains_key(OUTDATED) {
            self.0.marks.note_rejection(status.message());
        }
    }

    /// Returns why this broker must not register.
    #[must_use]
    pub fn rejection(&self) -> Option<String> {
        self.0.marks.rejection()
    }
}
