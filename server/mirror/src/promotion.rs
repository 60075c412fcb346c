//! Finishes the promotions that the metadata asks for: each leader ends its copy, and the metadata leader then stores
//! the ends, imports the image, and opens the topic for producers. So no copy and no producer ever write at the same
//! time.
//!
//! Every step of an import can be repeated, by any leader. What can never be imported becomes an *omission*, because it
//! must not keep a standby closed when it is needed.

mod error;
mod queues;
pub(crate) mod standby;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tidelog_broker::mirrors::Target;
use tidelog_log::LogIdentity;
use tidelog_proto::api::v1::MirrorState;
use tidelog_proto::ids::Offset;
use tidelog_raft::metadata::{MetadataState, MirrorChange, MirrorPhase};
use tokio::time::{sleep, timeout};

use self::error::PromotionError;
use crate::image::Parts;
use crate::run::{Run, TopicCopy};
use crate::status;

const RETRY: Duration = Duration::from_millis(200);

/// How many partitions end their copies at a time.
const AT_ONCE: usize = 64;

/// How long a partition without a quorum may delay the others.
const END_TIMEOUT: Duration = Duration::from_secs(5);

/// The most omissions that an import reports.
const OMISSIONS_MAX: usize = 50;

pub(crate) async fn run(run: Arc<Run>) {
    let mut metadata = run.node().metadata.state();
    loop {
        let state = metadata.borrow_and_update().clone();
        let copies = run.topics_in(&state, MirrorPhase::Promoting);
        let logs: Vec<_> = copies.iter().flat_map(|copy| copy.topic.partitions()).map(|(log, _)| log).collect();
        stream::iter(logs).for_each_concurrent(AT_ONCE, |log| end_copy(&run, log)).await;

        let is_due = !copies.is_empty() || is_import_due(&run, &state);
        let finishes = is_due && run.node().metadata.leadership().borrow().is_serving;
        let problems = if finishes {
            finish(&run, &copies).await.unwrap_or_else(|error| vec![error.to_string()])
        } else {
            Vec::new()
        };
        *run.progress.promotion_problems.lock() = problems;

        sleep(RETRY).await;
        if !is_due && metadata.changed().await.is_err() {
            return;
        }
    }
}

/// Ends the copy of a partition if this broker leads it, and notes its final end. The caller's next round retries.
async fn end_copy(run: &Run, log: LogIdentity) {
    if let Some(target) = Target::find(run.node(), log)
        && run.progress.partition(log, |progress| progress.final_end != Some(target.offsets().end))
        && let Ok(Ok(end)) = timeout(END_TIMEOUT, target.group.end_copies()).await
    {
        run.progress.partition(log, |progress| progress.final_end = Some(end));
    }
}

/// Checks whether topics wait for their import. A standby imports once all its copies have ended, even if it has none.
fn is_import_due(run: &Run, state: &MetadataState) -> bool {
    match state.mirrors().get(&run.changes.name) {
        Some(mirror) if mirror.standby_id().is_some() => {
            mirror.is_promoted && run.topics_in(state, MirrorPhase::Promoting).is_empty()
        }
        _ => !run.topics_in(state, MirrorPhase::Importing).is_empty(),
    }
}

/// Opens the topics whose copies have all ended. Returns why any of them stays closed.
async fn finish(run: &Run, copies: &[TopicCopy<'_>]) -> Result<Vec<String>, PromotionError> {
    let ended = ended(run, copies).await;
    if ended.is_empty() && !is_import_due(run, &run.changes.state()) {
        return Ok(Vec::new());
    }

    let parts = Parts::read(&run.protocol).await?;
    let mut problems = Vec::new();
    for (TopicCopy { topic, .. }, ends) in ended {
        let topic_id = topic.id;
        let positions = queues::positions(&run.changes.state(), &parts, topic_id, &ends);
        let change = if positions.is_empty() && run.changes.definition.standby_id.is_none() {
            MirrorChange::FinishPromotion { topic_id, ends }
        } else {
            MirrorChange::BeginImport { topic_id, ends, positions }
        };
        match run.changes.propose(change).await {
            Ok(()) => tracing::info!(mirror = %run.changes.name, topic = %topic.name, "copy ended"),
            Err(reason) => problems.push(format!("topic {} is not promoted yet: {reason}", topic.name)),
        }
    }

    let state = run.changes.state();
    if is_import_due(run, &state) {
        problems.extend(import(run, &state, &parts).await.err().map(|error| error.to_string()));
    }
    Ok(problems)
}

/// Returns the topics in which every leader has ended its copy, with their ends.
async fn ended<'a>(run: &Run, copies: &[TopicCopy<'a>]) -> Vec<(TopicCopy<'a>, Vec<Offset>)> {
    let mut ends = BTreeMap::<String, Vec<Offset>>::new();
    for partition in status::gather(run.node(), &run.progress, &run.changes.name, false).await.partitions {
        if partition.state() == MirrorState::Promoting {
            ends.entry(partition.topic).or_default().extend(partition.end_offset.map(Offset::new));
        }
    }
    let with_ends = copies.iter().filter_map(|copy| Some((*copy, ends.remove(copy.topic.name.as_str())?)));
    with_ends.filter(|(copy, ends)| ends.len() == copy.topic.partitions.len()).collect()
}

/// Imports the image for the topics that wait for it, and opens them.
async fn import(run: &Run, state: &MetadataState, parts: &Parts) -> Result<(), PromotionError> {
    let copies = run.topics_in(state, MirrorPhase::Importing);
    let of_queues = queues::import(run, state, &copies, parts).await?;
    let mut omissions = Vec::new();
    let mut topic_ids = Vec::new();
    let mut has_bindings = false;
    match run.changes.definition.standby_id {
        Some(id) => has_bindings = standby::import(run, id, &copies, parts, &mut omissions).await?,
        None => topic_ids.extend(copies.iter().map(|copy| copy.topic.id)),
    }

    omissions.extend(of_queues);
    for omission in &omissions {
        tracing::warn!(mirror = %run.changes.name, omission, "promotion cannot import everything");
    }
    omissions.truncate(OMISSIONS_MAX);

    tracing::info!(mirror = %run.changes.name, topics = copies.len(), "state imported");
    run.changes.propose(MirrorChange::FinishImport { topic_ids, has_bindings, omissions }).await?;
    Ok(())
}
