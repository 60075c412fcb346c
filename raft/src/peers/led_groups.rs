//! The groups that this broker claims to lead, and how its heartbeats report them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use tidelog_log::LogIdentity;
use tidelog_proto::api::peer;
use tidelog_proto::ids::RaftTerm;
use tidelog_state::ReplicaId;

use super::wire;

/// How many changes are kept. A broker that has missed more receives all claims again.
const CHANGES_MAX: usize = 1024;

/// A replica's claim to lead a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LeaderClaim {
    pub(crate) term: RaftTerm,
    pub(crate) leader: ReplicaId,
}

/// The groups that this broker leads.
#[derive(Debug)]
pub(crate) struct LedGroups {
    /// Increases by one with every change.
    version: u64,
    groups: BTreeMap<LogIdentity, LeaderClaim>,
    /// The group of each recent change, newest first.
    changes: VecDeque<LogIdentity>,
}

impl LedGroups {
    /// Creates an empty set. `boot_counter` fills the high bits of the version, which thus increases across restarts.
    pub(super) fn new(boot_counter: u64) -> Self {
        Self { version: boot_counter << 32, groups: BTreeMap::new(), changes: VecDeque::new() }
    }

    /// Sets or withdraws the claim to a group. Returns whether that is a change.
    pub(crate) fn set(&mut self, group: LogIdentity, claim: Option<LeaderClaim>) -> bool {
        let before = match claim {
            Some(claim) => self.groups.insert(group, claim),
            None => self.groups.remove(&group),
        };
        if before != claim {
            self.version += 1;
            self.changes.truncate(CHANGES_MAX - 1);
            self.changes.push_front(group);
        }
        before != claim
    }

    /// Creates a heartbeat with the claims that a broker lacks. `known` is that broker's last answer.
    pub(super) fn message(&self, known: peer::HeartbeatAnswer) -> peer::Heartbeat {
        let mut heartbeat = peer::Heartbeat { version: self.version, ..Default::default() };
        match self.version.checked_sub(known.version).and_then(|missed| usize::try_from(missed).ok()) {
            Some(0) => {}
            Some(missed) if known.accepts_changes && missed <= self.changes.len() => {
                let mut changes = peer::LeadershipChanges { since_version: known.version, ..Default::default() };
                for group in self.changes.range(..missed).copied().collect::<BTreeSet<_>>() {
                    let claim = self.groups.get(&group);
                    let list = if claim.is_some() { &mut changes.led } else { &mut changes.resigned };
                    list.push(leadership(group, claim));
                }
                heartbeat.changes = Some(changes);
            }
            _ => {
                let groups = self.groups.iter().map(|(group, claim)| leadership(*group, Some(claim))).collect();
                heartbeat.leaderships = Some(peer::Leaderships { groups });
            }
        }
        heartbeat
    }
}

fn leadership(group: LogIdentity, claim: Option<&LeaderClaim>) -> peer::GroupLeadership {
    peer::GroupLeadership {
        topic_id: Bytes::copy_from_slice(group.topic_id.as_bytes()),
        partition: group.partition.get(),
        replica: claim.map_or(0, |claim| claim.leader.get()),
        term: claim.map_or(0, |claim| claim.term.get()),
    }
}

/// Decodes a claim; `None` if its group is invalid.
pub(super) fn read_claim(group: &peer::GroupLeadership) -> Option<(LogIdentity, LeaderClaim)> {
    let claim = LeaderClaim { term: RaftTerm::new(group.term), leader: ReplicaId::from_number(group.replica) };
    Some((wire::group(&group.topic_id, group.partition)?, claim))
}
