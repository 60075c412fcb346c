//! Compaction, and the records that it may remove.

use tidelog_log::environment::Environment;
use tidelog_proto::batch::DecodeLimits;

use super::{Failure, TrackedLog};
use crate::log_fixture::compacted::adopt;

impl TrackedLog {
    /// Runs a compaction if one is due, and appends `appended` entries in the meantime.
    pub(crate) fn compact(&mut self, appended: usize) -> Result<(), Failure> {
        let now_ms = self.machine.now_ms();
        let Some(plan) = self.log().writer.plan_compaction(now_ms, DecodeLimits::DEFAULT) else { return Ok(()) };
        let compaction = plan.run()?;
        if appended > 0 {
            self.append(appended)?;
        }
        self.model.is_compacting = true;
        let segments = self.model.segments.take();
        let outcome = self.log().writer.install_compaction(compaction);
        if self.log().writer.is_poisoned() {
            return outcome.map(drop).map_err(Failure::from);
        }
        // Even a failed compaction may have replaced some segments, so update the model from the log in either case.
        self.model.is_compacting = false;
        let active = segments.and_then(|segments| segments.last().copied());
        let reader = self.log().reader.clone();
        let adopted = adopt(&reader, &mut self.model, self.machine.now_ms());
        if adopted.is_err() && self.reads_may_fail {
            adopt(&reader, &mut self.model, self.machine.now_ms())?;
        }
        self.adopt_segments();
        assert_eq!(self.model.segments.as_ref().and_then(|segments| segments.last().copied()), active);
        adopted?;
        outcome.map(drop).map_err(Failure::from)
    }
}
