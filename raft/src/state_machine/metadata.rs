//! State machine of the metadata group: decodes and applies commands, and publishes the state on the broker.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tidelog_proto::frame::{Frame, FrameType};
use tidelog_proto::ids::RaftIndex;
use tidelog_state::metadata::security::Security;
use tidelog_state::metadata::{MetadataCommand, MetadataError, MetadataOutcome, MetadataState};
use tokio::sync::watch;

use crate::consensus::apply_result::{Outcome, foreign_entry};
use crate::snapshot::format::StateContent;

/// Number of recent outcomes to keep. When this broker forwards a command, the leader returns only the index of the
/// entry, and the outcome is looked up here.
const OUTCOMES_MAX: usize = 1024;

/// Metadata as seen by the rest of the broker.
#[derive(Debug)]
pub(crate) struct MetadataView {
    /// The latest applied metadata. The state machine publishes it.
    pub(crate) state: watch::Sender<MetadataState>,
    /// The security settings of `state`. Every open stream watches them, so they have a channel that other changes of
    /// the metadata do not wake.
    pub(crate) security: watch::Sender<Arc<Security>>,
    /// Index of the last entry applied to `state`. Published by the state machine, after the state.
    pub(crate) applied: watch::Sender<RaftIndex>,
    /// Outcomes of the latest commands, oldest first.
    outcomes: Mutex<VecDeque<(RaftIndex, MetadataOutcome)>>,
}

impl MetadataView {
    pub(crate) fn new(state: MetadataState) -> Arc<Self> {
        let applied = watch::Sender::new(RaftIndex::ZERO);
        let security = watch::Sender::new(Arc::clone(state.security()));
        Arc::new(Self { state: watch::Sender::new(state), security, applied, outcomes: Mutex::default() })
    }

    /// Returns the outcome of an applied command; `None` if it is no longer kept.
    pub(crate) fn outcome(&self, index: RaftIndex) -> Option<MetadataOutcome> {
        let outcomes = self.outcomes.lock();
        outcomes.iter().rev().find(|(applied, _)| *applied == index).map(|(_, outcome)| outcome.clone())
    }
}

#[derive(Debug)]
pub(crate) struct MetadataMachine {
    state: MetadataState,
    view: Arc<MetadataView>,
}

impl MetadataMachine {
    /// Creates a state machine that starts from `state`. If the replica was reopened, `view` may be newer than that,
    /// and stays as it is until the state machine has caught up.
    pub(crate) fn new(state: MetadataState, view: Arc<MetadataView>) -> Self {
        Self { state, view }
    }

    pub(crate) fn apply(&mut self, frame: &Frame) -> io::Result<Outcome> {
        let payload = frame.payload().filter(|_| frame.frame_type() == FrameType::CoordinatorCommand);
        let payload = payload.ok_or_else(|| foreign_entry(frame))?;
        // Fail if the command cannot be decoded, for example because a later release wrote it. Skipping the command
        // would make replicas diverge.
        let command = MetadataCommand::decode(&payload).map_err(io::Error::other)?;
        let index = frame.stamp().index;
        let outcome: Result<_, MetadataError> = self.state.apply(index, &command);
        if let Ok(outcome) = &outcome {
            let mut outcomes = self.view.outcomes.lock();
            if outcomes.len() == OUTCOMES_MAX {
                outcomes.pop_front();
            }
            outcomes.push_back((index, outcome.clone()));
        }
        Ok(Outcome::Metadata(Box::new(outcome)))
    }

    pub(crate) fn publish(&mut self, applied: RaftIndex) {
        let state = &self.state;
        self.view.security.send_if_modified(|published| {
            let is_newer = published.version < state.security().version;
            if is_newer {
                *published = Arc::clone(state.security());
            }
            is_newer
        });
        self.view.state.send_if_modified(|published| {
            let is_newer = published.metadata_version() < state.metadata_version();
            if is_newer {
                *published = state.clone();
            }
            is_newer
        });
        self.view.applied.send_modify(|published| *published = applied.max(*published));
    }

    pub(crate) fn content(&self) -> StateContent {
        StateContent::Metadata(self.state.clone())
    }

    pub(crate) fn install(&mut self, state: MetadataState) {
        self.state = state;
    }
}
