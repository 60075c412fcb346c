//! The rules, and their violations.

use std::collections::BTreeMap;

/// The maximum number of examples that are kept for each violated rule.
const EXAMPLES_MAX: usize = 5;

/// Defines the rules, each with its name in the output.
macro_rules! rules {
    ($($(#[$doc:meta])+ $name:ident = $text:literal,)+) => {
        /// A violated guarantee.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Rule { $($(#[$doc])+ $name,)+ }

        impl Rule {
            pub(crate) const fn name(self) -> &'static str {
                match self { $(Self::$name => $text,)+ }
            }
        }
    };
}

rules! {
    /// A record that was never sent.
    Phantom = "phantom",
    /// An offset at which two different records were observed.
    InconsistentOffset = "inconsistent-offset",
    /// A record that was observed at two different offsets.
    Duplicate = "duplicate",
    /// A record that a consumer read although its send had failed, or its transaction is aborted.
    AbortedRead = "aborted-read",
    /// An acknowledged record that no consumer received, although consumers received later records.
    LostWrite = "lost-write",
    /// An acknowledged record that the final read did not return.
    Unseen = "unseen",
    /// A record that one broker lacks after all faults have healed.
    LostOnBroker = "lost-on-broker",
    /// Records that a consumer skipped between two polls.
    PollSkip = "poll-skip",
    /// Records that are missing within one poll.
    InnerPollSkip = "inner-poll-skip",
    /// A consumer that moved back between two polls.
    NonmonotonicPoll = "nonmonotonic-poll",
    /// A poll whose offsets decrease.
    InnerNonmonotonicPoll = "inner-nonmonotonic-poll",
    /// Requests of one process that are stored out of order.
    NonmonotonicSend = "nonmonotonic-send",
    /// Records of one request that are stored out of order.
    InnerNonmonotonicSend = "inner-nonmonotonic-send",
    /// A record that was sent after another was acknowledged, but got a lower offset.
    OffsetRealtime = "offset-realtime",
    /// An offset that was acknowledged twice.
    OffsetReuse = "offset-reuse",
    /// A send that a rolling restart delayed for longer than elections take.
    RestartStall = "restart-stall",
    /// A reported log end offset that is too low: a record at or after it was already known to be stored.
    EndStale = "end-stale",
    /// A log start offset that moved back.
    StartStale = "start-stale",
    /// A partition with two owners in one epoch of a group.
    DoubleOwner = "double-owner",
    /// A member that received records from a partition after losing ownership of it.
    ZombieRead = "zombie-read",
    /// A commit by a member whose epoch is outdated for that partition.
    ZombieCommit = "zombie-commit",
    /// A client fetched a group's committed offset, and did not receive the latest one.
    LostCommit = "lost-commit",
    /// A record that no member received, although it is before the committed offset.
    GroupSkip = "group-skip",
    /// A queue reported a record that is not in its topic: in a delivery, in a dead letter or in a status.
    QueuePhantom = "queue-phantom",
    /// A record that a queue delivered again after it was durably accepted or rejected.
    SettledRedelivery = "settled-redelivery",
    /// A record that a queue treats as finished, although no member settled it and no config explains why.
    LostRecord = "lost-record",
    /// The queue confirmed an accept or a reject, but the record's final state does not reflect it.
    LostSettlement = "lost-settlement",
    /// A record whose stored result matches none of the results that members sent with their accepts.
    WrongResult = "wrong-result",
    /// A record that was delivered again while its lock was valid, although no fault occurred.
    DoubleLock = "double-lock",
    /// Two deliveries from the same partition that have the same lock ID.
    LockReuse = "lock-reuse",
    /// A delivery after the last allowed attempt.
    ExcessAttempt = "excess-attempt",
    /// A failed delivery that the queue did not count as an attempt, or an attempt number that decreased.
    LostAttempt = "lost-attempt",
    /// A member released a record (returned it without a failure), but the queue counted a failed attempt.
    CountedRelease = "counted-release",
    /// A record that was delivered while an earlier record with the same key should have blocked it.
    KeyOrder = "key-order",
    /// A dead record that is not in the dead-letter topic.
    LostDeadLetter = "lost-dead-letter",
    /// A record that is in the dead-letter topic twice.
    DuplicateDeadLetter = "duplicate-dead-letter",
    /// A dead letter whose key, value, timestamp or headers differ from those of the original record.
    AlteredDeadLetter = "altered-dead-letter",
    /// A dead letter whose stated cause, such as a reject, is not backed by any event in the history.
    UnfoundedDeadLetter = "unfounded-dead-letter",
    /// A record that was delivered before the end of its delay.
    EarlyDelivery = "early-delivery",
    /// A record that was delivered after its expiry.
    ExpiredDelivery = "expired-delivery",
    /// A delivery of a record that is filtered out, malformed or a duplicate.
    UnwantedDelivery = "unwanted-delivery",
    /// An available record that was not delivered in time, although a member had room for it and no fault occurred.
    Stall = "stall",
    /// A record that stays unsettled or unprocessed after all faults have healed.
    Unfinished = "unfinished",
    /// A member that held more records than its prefetch.
    ExcessDelivery = "excess-delivery",
    /// An idle queue that reports different record counts depending on which broker leads the partition.
    DivergentState = "divergent-state",
    /// A queue whose reported counts contradict the states of its records.
    WrongCount = "wrong-count",
    /// A queue whose state is larger than necessary to track its records.
    OversizedState = "oversized-state",
    /// A record that reached a queue member or a consumer with other fields than the producer sent.
    AlteredRecord = "altered-record",
    /// A gap in the offsets of a queue's topic.
    OffsetGap = "offset-gap",
    /// A record that was read before the commit of its transaction was requested.
    OpenRead = "open-read",
    /// A reader of committed records that received other records than the final read, or in another order.
    DivergentRead = "divergent-read",
    /// An acknowledged commit of a transaction whose records are all missing.
    LostTransaction = "lost-transaction",
    /// A transaction of which only some records are committed.
    TornTransaction = "torn-transaction",
    /// A commit that succeeded although another producer had taken over the transactional id.
    FencedCommit = "fenced-commit",
    /// Transfers that changed the sum of all accounts.
    WrongSum = "wrong-sum",
    /// An input whose offset or accept is committed, but not its output.
    LostOutput = "lost-output",
    /// An input whose output is committed, but not its offset or accept.
    UnconsumedInput = "unconsumed-input",
    /// An input with several committed outputs in one pipeline.
    DuplicateOutput = "duplicate-output",
    /// A last stable offset that moved back.
    StableDecrease = "stable-decrease",
    /// A last stable offset beyond the high watermark.
    StableBeyondEnd = "stable-beyond-end",
    /// A transaction that stays open after all faults have healed and its timeout has passed.
    StuckTransaction = "stuck-transaction",
}

/// For each violated rule, the number of violations and some examples.
#[derive(Debug, Default)]
pub(crate) struct Anomalies(pub(crate) BTreeMap<Rule, (usize, Vec<String>)>);

impl Anomalies {
    pub(crate) fn add(&mut self, rule: Rule, message: impl FnOnce() -> String) {
        let (count, examples) = self.0.entry(rule).or_default();
        *count += 1;
        if examples.len() < EXAMPLES_MAX {
            examples.push(message());
        }
    }

    #[cfg(test)]
    pub(crate) fn rules(&self) -> Vec<Rule> {
        self.0.keys().copied().collect()
    }
}
