//! The recent throughput of a topic. There are no per-topic counters to read, so the page looks up offsets by timestamp
//! and takes their differences.

use std::time::Duration;

use maud::{Html, html};
use tidelog_client::{Admin, AdminError, IsolationLevel, ListedOffset, Offset, OffsetSpec, TopicDescription};
use tidelog_records::clock::now_ms;
use tokio::time::timeout;

use crate::components::chart::{Line, chart};

/// The period that the chart shows.
const SHOWN_MS: i64 = 10 * 60_000;

/// The minimum and maximum number of points in the chart.
const INTERVALS: (usize, usize) = (5, 30);

/// Roughly how many offset lookups one chart may use.
const LOOKUPS_MAX: usize = 900;

/// How long the page waits for offsets, so that a partition without a leader does not delay it.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The offset query that returns a partition's high watermark.
pub(super) const LATEST: OffsetSpec = OffsetSpec::Latest(IsolationLevel::ReadUncommitted);

pub(super) async fn section(admin: &Admin, topic: &TopicDescription) -> Html {
    let intervals = (LOOKUPS_MAX / topic.partitions.len().max(1)).min(INTERVALS.1);
    let now_ms = now_ms();
    let rates = match intervals < INTERVALS.0 {
        true => Err("The topic has too many partitions; see the metrics.".to_owned()),
        false => match timeout(ANSWER_TIMEOUT, rates(admin, topic, intervals, now_ms)).await {
            Ok(rates) => rates.map_err(|error| error.to_string()),
            Err(_) => Err("A partition does not answer.".to_owned()),
        },
    };
    html! {
        section data-live id="throughput" {
            @match rates {
                Ok(values) => {
                    @let lines = [Line { name: "now", values }];
                    (chart("Records per second, by timestamp", "records/s", (now_ms - SHOWN_MS, now_ms), &lines))
                }
                Err(why) => { p.hint { "No chart: " (why) } }
            }
        }
    }
}

/// Returns the end time of each interval, and the records per second in that interval.
async fn rates(
    admin: &Admin,
    topic: &TopicDescription,
    intervals: usize,
    now_ms: i64,
) -> Result<Vec<(i64, Option<f64>)>, AdminError> {
    let length_ms = SHOWN_MS / i64::try_from(intervals).unwrap_or(i64::MAX);
    let begun = |place: usize| now_ms - length_ms * i64::try_from(intervals - place).unwrap_or_default();
    let specs = || (0..intervals).map(|place| OffsetSpec::Timestamp(begun(place))).chain([LATEST]);
    let partitions = topic.partitions.iter().map(|partition| partition.partition.get());
    let queries = partitions.flat_map(|partition| specs().map(move |spec| (topic.name.as_str(), partition, spec)));
    let listed: Result<Vec<ListedOffset>, AdminError> = admin.list_offsets(queries).await.into_iter().collect();

    let mut records = vec![0; intervals];
    for offsets in listed?.chunks(intervals + 1) {
        let end = offsets[intervals].offset.unwrap_or(Offset::ZERO);
        // The offset is `None` if no record is that recent. Records that are written during the lookup are not counted.
        let at = |place: usize| offsets[place].offset.unwrap_or(end).min(end);
        for (place, records) in records.iter_mut().enumerate() {
            *records += at(place + 1).get().saturating_sub(at(place).get());
        }
    }
    let rate = |(place, records): (usize, u64)| (begun(place + 1), Some(records as f64 * 1000.0 / length_ms as f64));
    Ok(records.into_iter().enumerate().map(rate).collect())
}
