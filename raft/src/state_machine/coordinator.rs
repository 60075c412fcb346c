//! State machine of a coordinator: decodes and applies the commands of each entry.

use std::io;
use std::sync::{Arc, PoisonError, RwLock};

use tidelog_proto::frame::{Frame, FrameType};
use tidelog_state::coordinator::{CoordinatorCommand, CoordinatorState};

use crate::consensus::apply_result::{Outcome, foreign_entry};
use crate::snapshot::format::StateContent;

/// The consumer groups of a coordinator, as of the last applied entry. The lock is held only for one read, or to apply
/// one entry.
pub(crate) type SharedGroups = Arc<RwLock<CoordinatorState>>;

#[derive(Debug)]
pub(crate) struct CoordinatorMachine {
    groups: SharedGroups,
}

impl CoordinatorMachine {
    pub(crate) fn new(groups: SharedGroups) -> Self {
        Self { groups }
    }

    ///
    /// # Errors
    /// Fails if the type or content of the entry is unknown to this release.
    pub(crate) fn apply(&mut self, frame: &Frame) -> io::Result<Outcome> {
        if frame.frame_type() == FrameType::LogStart {
            // Earlier releases proposed this entry to groups of every kind. It has no effect here.
            return Ok(Outcome::None);
        }
        let payload = frame.payload().filter(|_| frame.frame_type() == FrameType::CoordinatorCommand);
        let payload = payload.ok_or_else(|| foreign_entry(frame))?;
        // Fail if a command cannot be decoded, for example because a later release wrote it. Skipping the command would
        // make replicas diverge.
        let commands = CoordinatorCommand::decode_all(&payload).map_err(io::Error::other)?;
        let mut groups = self.groups.write().unwrap_or_else(PoisonError::into_inner);
        let outcomes = commands.iter().map(|command| groups.apply(frame.stamp().index, command));
        Ok(Outcome::Groups(outcomes.collect()))
    }

    pub(crate) fn content(&self) -> StateContent {
        StateContent::Coordinator(self.groups.read().unwrap_or_else(PoisonError::into_inner).clone())
    }

    pub(crate) fn install(&mut self, groups: CoordinatorState) {
        *self.groups.write().unwrap_or_else(PoisonError::into_inner) = groups;
    }
}
