//! Compares the replicas of a partition without a leader, and chooses the one to continue with.

use std::cmp::Reverse;

use futures_util::future::join_all;
use serde_json::{Value, json};
use tidelog_client::{Admin, BrokerId, LeaderEpoch, Offset, PartitionDescription, ReplicaDamage};
use tidelog_command::blocked_moves::answers;
use tidelog_command::error::{ClusterError, CommandError};
use tidelog_command::session::ANSWER_TIMEOUT;
use tidelog_command::views::health::is_led;
use tokio::time::timeout;

use crate::cluster::targets::describe;

/// The replicas from which a partition could be recovered.
pub(super) struct Plan {
    pub(super) topic: String,
    pub(super) number: u32,
    pub(super) candidates: Vec<Candidate>,
    /// The operator's choice, if any.
    from: Option<BrokerId>,
}

pub(super) struct Candidate {
    pub(super) broker: BrokerId,
    /// Whether a move was about to remove the replica.
    is_leaving: bool,
    state: State,
    /// Present if the replica cannot open, so that only its intact part counts.
    damage: Option<ReplicaDamage>,
}

/// What a replica has. A greater value is a better source.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    BrokerDown,
    /// The broker answers, but its replica is not open. It may be the most complete one.
    Closed,
    Open {
        last_epoch: LeaderEpoch,
        end: Offset,
    },
}

impl Plan {
    /// Asks all replicas of a partition, including those that a move has not removed yet.
    ///
    /// # Errors
    /// The partition is unknown, or has a leader.
    pub(super) async fn new(
        admin: &Admin,
        topic: &str,
        number: u32,
        from: Option<BrokerId>,
    ) -> Result<Self, CommandError> {
        let held = describe(admin, topic, number).await?;
        // The reported leader is only the last known one and may be gone, so check that it accepts records.
        if let Some(leader) = held.leader
            && is_led(admin, topic, number).await
        {
            return Err(CommandError::NothingToRecover { partition: format!("{topic}/{number}"), leader });
        }
        let leaving = leaving(admin, topic, &held).await?;
        let candidates = join_all(held.replicas.iter().chain(&leaving).map(async |&broker| {
            let replica = timeout(ANSWER_TIMEOUT, admin.replica_state(topic, number, broker));
            let (state, damage) = match tokio::join!(replica, answers(admin, broker)) {
                (Ok(Ok(it)), _) => (State::Open { last_epoch: it.last_epoch, end: it.end }, it.damage),
                (_, true) => (State::Closed, None),
                (_, false) => (State::BrokerDown, None),
            };
            Candidate { broker, is_leaving: leaving.contains(&broker), state, damage }
        }));
        Ok(Self { topic: topic.to_owned(), number, candidates: candidates.await, from })
    }

    pub(super) fn partition(&self) -> String {
        format!("{}/{}", self.topic, self.number)
    }

    /// Returns the broker whose replica continues.
    ///
    /// # Errors
    /// No replica answers, or that of a running broker cannot be compared.
    pub(super) fn source(&self) -> Result<BrokerId, CommandError> {
        let partition = self.partition();
        let mut open = self.candidates.iter().filter(|it| matches!(it.state, State::Open { .. }));
        if let Some(broker) = self.from {
            let is_open = open.any(|it| it.broker == broker);
            return if is_open { Ok(broker) } else { Err(ClusterError::NoSuchSource { partition, broker }.into()) };
        }
        if let Some(closed) = self.candidates.iter().find(|it| it.state == State::Closed) {
            return Err(ClusterError::ReplicaClosed { partition, broker: closed.broker }.into());
        }
        // An intact replica counts as starting before all damaged ones.
        let start = |it: &Candidate| it.damage.as_ref().map(|damage| damage.start);
        let earliest = open.clone().map(start).min().flatten();
        match open.max_by_key(|it| (it.state, Reverse(start(it)), !it.is_leaving)) {
            None => Err(CommandError::NoReplicaAnswers { partition }),
            Some(best) if start(best) > earliest => {
                Err(ClusterError::NewestIsDamaged { partition, broker: best.broker }.into())
            }
            Some(best) => Ok(best.broker),
        }
    }

    /// Describes a replica, and what the recovery does with it.
    pub(super) fn text(&self, candidate: &Candidate) -> String {
        let fate = if self.is_source(candidate) { "chosen" } else { "not chosen" };
        let state = match candidate.state {
            State::BrokerDown => "does not answer: records that only it has would be lost".to_owned(),
            State::Closed => "has not opened its replica".to_owned(),
            State::Open { last_epoch, end } => match &candidate.damage {
                None => format!("ends at offset {end}, in epoch {last_epoch}: {fate}"),
                Some(ReplicaDamage { start, loss, .. }) => format!(
                    "is damaged; it keeps the offsets from {start} to before {end}, in epoch {last_epoch}, and loses \
                     {loss}: {fate}"
                ),
            },
        };
        let role = if candidate.is_leaving { " (leaving)" } else { "" };
        format!("{}: broker {}{role} {state}", self.partition(), candidate.broker)
    }

    pub(super) fn object(&self, candidate: &Candidate) -> Value {
        let mut object = json!({
            "type": "candidate",
            "topic": self.topic,
            "partition": self.number,
            "broker": candidate.broker.get(),
            "leaving": candidate.is_leaving,
            "answers": candidate.state != State::BrokerDown,
            "chosen": self.is_source(candidate),
            "last_epoch": null,
            "log_end_offset": null,
            "log_start_offset": candidate.damage.as_ref().map(|damage| damage.start.get()),
            "loss": candidate.damage.as_ref().map(|damage| &damage.loss),
        });
        if let State::Open { last_epoch, end } = candidate.state {
            object["last_epoch"] = last_epoch.get().into();
            object["log_end_offset"] = end.get().into();
        }
        object
    }

    fn is_source(&self, candidate: &Candidate) -> bool {
        self.source().is_ok_and(|source| source == candidate.broker)
    }
}

/// Returns the brokers that have a replica of a partition, but are no longer assigned to it.
async fn leaving(admin: &Admin, topic: &str, held: &PartitionDescription) -> Result<Vec<BrokerId>, CommandError> {
    if !held.is_moving {
        return Ok(Vec::new());
    }
    let reported = admin.partition_moves(topic).await?.into_iter().find(|it| it.partition == held.partition);
    Ok(reported.map_or_default(|reported| reported.leaving))
}
