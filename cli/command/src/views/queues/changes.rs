//! Where a queue starts, the plan of a seek, and changes to many records.

use std::time::Duration;

use tidelog_client::{
    Admin, ChangeSummary, Offset, Pace, Queue, QueueError, QueuePartition, QueueStart, RecordSelection,
};
use tidelog_proto::text::parse_time;
use tidelog_records::clock::clock;
use tokio::time::{Instant, sleep};

use super::unsettled;
use crate::views::error::RequestError;
use crate::views::groups::{Offsets, logs_of, places};
use crate::views::offsets::Place;

/// Parses the position at which a new queue starts reading its topic.
///
/// # Errors
/// The text is not a start.
pub fn start(text: &str) -> Result<QueueStart, String> {
    let allowed = || format!("{text:?} is not a start; allowed are earliest, latest and @TIME, such as @-1h");
    match text.parse() {
        Ok(Place::Start) => Ok(QueueStart::Earliest),
        Ok(Place::End) => Ok(QueueStart::Latest),
        Ok(Place::Time(time)) => Ok(QueueStart::Timestamp(time.ms)),
        Ok(_) => Err(allowed()),
        Err(error) if text.starts_with('@') => Err(error.to_string()),
        Err(_) => parse_time(text, &clock()).map(|time| QueueStart::Timestamp(time.ms)).map_err(|_| allowed()),
    }
}

/// The effect of a seek in one partition.
#[derive(Clone, Copy, Debug)]
pub struct Move {
    /// The number of the partition.
    pub partition: u32,
    /// The queue's position before the seek: the offset of its first unsettled record.
    pub from: u64,
    /// The position after the seek.
    pub to: u64,
    /// The size of the backlog before the seek.
    pub unsettled_before: u64,
    /// The size of the backlog after the seek. It is computed from offsets, so it includes records that the queue's
    /// filter will skip.
    pub unsettled_after: u64,
}

/// Computes the effect that a seek to `to` would have on the chosen partitions.
///
/// # Errors
/// One of the partitions has no leader.
pub async fn plan(
    admin: &Admin,
    queue: &Queue,
    to: Place,
    is_chosen: impl Fn(u32) -> bool,
) -> Result<Vec<Move>, RequestError> {
    let described = queue.describe().await?;
    if let Some(partition) = queue.missing_partitions(&described)?.into_iter().find(|partition| is_chosen(*partition)) {
        return Err(RequestError::NoLeader(partition));
    }
    let partitions: Vec<_> = described.partitions.into_iter().filter(|it| is_chosen(it.partition)).collect();
    let key = |partition: &QueuePartition| (queue.topic().to_owned(), partition.partition);
    let before: Offsets = partitions.iter().map(|it| (key(it), Offset::new(it.first_unsettled_offset))).collect();
    let mut targets = places(admin, &before, &[], &[], to).await?;
    // A purge includes the records behind an open transaction, so the broker waits for that one.
    if to == Place::End {
        let logs = logs_of(admin, &targets).await;
        for (target, log) in targets.values_mut().zip(logs) {
            *target = log?.high_watermark;
        }
    }
    let planned = |partition: &QueuePartition| {
        let to = targets.get(&key(partition))?.get();
        Some(Move {
            partition: partition.partition,
            from: partition.first_unsettled_offset,
            to,
            unsettled_before: unsettled(partition),
            unsettled_after: partition.end_offset.saturating_sub(to),
        })
    };
    Ok(partitions.iter().filter_map(planned).collect())
}

/// Applies a change to each selection of records in turn. The rate limit and the count limit are shared by all
/// selections.
///
/// # Errors
/// A change fails. Earlier ones remain.
pub async fn change_each<F: Future<Output = Result<ChangeSummary, QueueError>>>(
    selections: &[RecordSelection],
    pace: Pace,
    change: impl Fn(RecordSelection, Pace) -> F,
) -> Result<ChangeSummary, QueueError> {
    let (started, mut total) = (Instant::now(), ChangeSummary { selected: 0, changed: 0, copied: 0 });
    for selection in selections {
        let limit = pace.limit.map(|limit| limit.saturating_sub(total.selected));
        if limit == Some(0) {
            break;
        }
        if let Some(rate) = pace.rate.filter(|_| !pace.dry_run) {
            let due = Duration::try_from_secs_f64(total.selected as f64 / rate).unwrap_or_default();
            sleep(due.saturating_sub(started.elapsed())).await;
        }
        let part = change(selection.clone(), Pace { limit, ..pace }).await?;
        total.selected += part.selected;
        total.changed += part.changed;
        total.copied += part.copied;
    }
    Ok(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_rate_and_the_limit_hold_across_partitions() {
        let (started, pace) = (Instant::now(), Pace { rate: Some(2.0), dry_run: false, limit: Some(5) });
        let change = |_, pace: Pace| async move {
            let selected = pace.limit.unwrap().min(2);
            Ok(ChangeSummary { selected, changed: selected, copied: 0 })
        };
        let total = change_each(&vec![RecordSelection::default(); 9], pace, change).await.unwrap();
        assert_eq!((total.changed, started.elapsed().as_secs()), (5, 2));
    }
}
