//! Collects the answers to `Settlements` messages. The outcomes of one message may wait for commits in several
//! partitions, and the member gets one answer after the last of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_proto::api::v1;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::queues::dispatcher::Holder;
use crate::queues::members::StreamId;
use crate::queues::partition::MessageNumber;

/// The messages of a queue's members that are not answered yet.
#[derive(Debug, Default)]
pub(super) struct PendingAnswers {
    answers: BTreeMap<MessageNumber, Unanswered>,
    last_message: MessageNumber,
}

/// The pending answer to a `Settlements` message. It is sent once all outcomes are committed.
#[derive(Debug)]
pub(super) struct Unanswered {
    stream: StreamId,
    holder: Arc<Holder>,
    received: Instant,
    /// How many parts of the message still wait for a commit. The answer is sent when this reaches 0.
    remaining: usize,
    result: v1::SettlementResult,
    /// Reserves memory for the refusals in `result`.
    reserved: Option<OwnedSemaphorePermit>,
}

impl PendingAnswers {
    /// Starts the answer to a message. Handling the message counts as its first part, so that no answer is sent before
    /// all its items are seen.
    pub(super) fn begin(
        &mut self,
        stream: StreamId,
        holder: Arc<Holder>,
        sequence: u64,
        received: Instant,
    ) -> MessageNumber {
        self.last_message.0 += 1;
        let result = v1::SettlementResult { sequence, refused: Vec::new() };
        self.answers
            .insert(self.last_message, Unanswered { stream, holder, received, remaining: 1, result, reserved: None });
        self.last_message
    }

    pub(super) fn get_mut(&mut self, message: MessageNumber) -> Option<&mut Unanswered> {
        self.answers.get_mut(&message)
    }

    /// Notes that one part of a message is done. Returns the answer after the last part.
    pub(super) fn finish_part(&mut self, message: MessageNumber) -> Option<Answer> {
        let unanswered = self.answers.get_mut(&message)?;
        unanswered.remaining -= 1;
        if unanswered.remaining > 0 {
            return None;
        }

        // This frees the reservation for the refusals, because sending the answer takes that memory again.
        let Unanswered { stream, result, received, .. } = self.answers.remove(&message)?;
        Some(Answer { stream, result, received })
    }
}

/// A complete answer.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) stream: StreamId,
    pub(super) result: v1::SettlementResult,
    /// When the message has arrived.
    pub(super) received: Instant,
}

impl Unanswered {
    pub(super) const fn stream(&self) -> StreamId {
        self.stream
    }

    pub(super) const fn holder(&self) -> &Arc<Holder> {
        &self.holder
    }

    /// Notes that a further part of the message waits for a commit.
    pub(super) const fn add_part(&mut self) {
        self.remaining += 1;
    }

    pub(super) fn refuse(&mut self, partition: u32, offset: u64, error: v1::Error) {
        self.result.refused.push(v1::RefusedSettlement { partition, offset, error: Some(error) });
    }

    /// Calls `reserve` with the number of refusals, if there are any, and keeps its permit until the answer is
    /// complete.
    pub(super) fn reserve_refusals(&mut self, reserve: impl FnOnce(usize) -> Option<OwnedSemaphorePermit>) {
        if !self.result.refused.is_empty() {
            self.reserved = reserve(self.result.refused.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_answered_once_after_its_last_part() {
        let mut answers = PendingAnswers::default();
        let holder = Holder::new("a", "test", false, false);
        let first = answers.begin(StreamId(1), Arc::clone(&holder), 7, Instant::now());
        let second = answers.begin(StreamId(1), holder, 8, Instant::now());
        answers.get_mut(first).unwrap().add_part();

        let mut finish = |message| answers.finish_part(message).map(|answer| answer.result.sequence);
        assert_eq!([first, second, first, first].map(&mut finish), [None, Some(8), Some(7), None]);
    }
}
