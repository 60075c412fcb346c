//! Reads the records that the dispatchers need.

use std::future::ready;
use std::sync::Arc;

use tidelog_log::ReadPlace;
use tidelog_proto::ids::{Offset, PartitionId};
use tokio::time::{Instant, sleep};

use super::{Done, QueueTask, RETRY};
use crate::cold::{ColdError, ReadFailure};
use crate::queues::dispatcher::Now;
use crate::queues::partition::now;
use crate::queues::reader::{NewRecords, RecordReader};

/// Maximum number of records in a read that only counts them.
const COUNTED_RECORDS: usize = 8192;

impl QueueTask {
    /// Starts to read the next records of a partition, or to wait for new ones.
    pub(super) fn read_more(&mut self, number: PartitionId, now: Now) {
        let Some(led) = self.led.get_mut(&number) else { return };
        led.share.set(led.dispatcher.bytes());
        let free = led.share.records_free();
        led.dispatcher.wake(now, free > 0);
        if led.activity.is_reading {
            return;
        }
        let unloaded = led.dispatcher.records().unloaded();
        if !unloaded.is_empty() {
            return self.read_in_pool(number, move |reader| reader.read_each(&unloaded).map(Done::Reloaded));
        }
        let (position, end, wanted) =
            (led.dispatcher.records().position(), led.end(), led.dispatcher.wanted(!self.members.is_empty()));
        let count = wanted.min(free);
        led.dispatcher.note_reading(count > 0, position < end);
        if free == 0 && position < end {
            led.dispatcher.make_room();
        }
        if count > 0 && position < end {
            let place = if led.place.offset() == position { led.place.clone() } else { ReadPlace::at(position) };
            if let Some(read) = led.reader.try_read_on(place.clone(), end, count) {
                led.activity.is_reading = true;
                return self.start(number, ready(Some(Done::Read(read))));
            }
            self.read_in_pool(number, move |reader| reader.read_on(place.clone(), end, count).map(Done::Read));
        } else if wanted > 0 && !std::mem::replace(&mut led.activity.is_watching, true) {
            let mut last_stable_offset = led.last_stable_offset.clone();
            self.start(number, async move {
                if position < end {
                    // There are unread records, but the queues' shared size limit is reached. No event signals that
                    // another queue has freed space, so poll.
                    sleep(RETRY).await;
                }
                // The wait fails only if the replica is closed.
                last_stable_offset.wait_for(|end| *end > position).await.is_ok().then_some(Done::Watched)
            });
        }
    }

    /// Starts to read records only for the limits of the length, if no read for deliveries is due.
    pub(super) fn read_length(&mut self, number: PartitionId) {
        let Some(led) = self.led.get(&number).filter(|led| !led.activity.is_reading) else { return };
        let Some(from) = led.dispatcher.uncounted() else { return };
        let unmeasured = led.dispatcher.unmeasured();
        let end = led.end();
        if !unmeasured.is_empty() {
            self.read_in_pool(number, move |reader| reader.read_each(&unmeasured).map(Done::Measured));
        } else if from < end {
            self.read_in_pool(number, move |reader| {
                reader.read_on(ReadPlace::at(from), end, COUNTED_RECORDS).map(|read| Done::Counted(from, read))
            });
        } else {
            self.watch_ends(vec![(number, end.get(), led.high_watermark().get())]);
        }
    }

    /// Passes new records to the dispatcher.
    pub(super) fn admit(&mut self, number: PartitionId, (mut records, place): NewRecords) {
        let now = now(self.node.clock());
        self.note_standstills(now);
        // Retention limits delays, and its default can change without a change of the topic.
        let retention = records.iter().any(|record| record.terms.deliver_ms.is_some()).then(|| self.retention());
        let Some(led) = self.led.get_mut(&number) else { return };
        if let Some(retention) = retention {
            led.dispatcher.configure(Arc::clone(&self.policy), retention);
        }
        led.activity.is_reading = false;
        // Other queues may have used up the shared size limit during the read. Keep only the records that still fit;
        // the rest are read again later.
        let free = led.share.records_free();
        led.place = records.get(free).map_or(place, |excess| ReadPlace::at(Offset::new(excess.content.offset)));
        records.truncate(free);
        self.counters.unreadable += records.iter().filter(|record| record.terms.is_unreadable).count() as u64;
        *self.counters.settled.entry("skipped").or_default() += led.dispatcher.admit(records, led.place.offset(), now);
        if self.members.is_empty() {
            led.dispatcher.unload();
        }
        led.share.set(led.dispatcher.bytes());
    }

    /// Logs a failed read of a partition, and schedules a retry. A wait for the store uses up no time to live.
    pub(super) fn read_later(&mut self, number: PartitionId, error: &ReadFailure, started: Instant) {
        let may_pass = matches!(error, ReadFailure::Cold(cause) if !matches!(cause, ColdError::Lost { .. }));
        if let ReadFailure::Cold(cause) = error
            && (cause.is_damage() || matches!(cause, ColdError::Store(_) | ColdError::Silent))
        {
            self.node.standstills.note_failed_read(cause.clone(), Instant::now());
        }
        if may_pass && let Some(led) = self.led.get_mut(&number) {
            led.dispatcher.note_outage(started..Instant::now() + RETRY);
            // The previous leader may have waited for the store too.
            for outage in self.node.standstills.of_store(true, Instant::now()) {
                led.dispatcher.note_outage(outage);
            }
        }
        if let Some(led) = self.led.get_mut(&number) {
            // The error of a log names files of the broker.
            let is_local = matches!(error, ReadFailure::Log(_));
            let cause = if is_local { "its log cannot be read".to_owned() } else { error.to_string() };
            led.activity.read_fault = Some(format!("partition {number}: {cause}"));
        }
        tracing::warn!(queue = %self.queue.name, partition = %number, %error, "queue failed to read records, will retry");
        self.members.end_drains(false, || 0);
        self.start(number, async {
            sleep(RETRY).await;
            Some(Done::RetryDue)
        });
    }

    fn read_in_pool(
        &mut self,
        number: PartitionId,
        read: impl Fn(&RecordReader) -> Result<Done, ReadFailure> + Send + 'static,
    ) {
        let Some(led) = self.led.get_mut(&number) else { return };
        led.activity.is_reading = true;
        let reader = led.reader.clone();
        let pool = self.node.plane.blocking.clone();
        let started = Instant::now();
        let failed = move |error| Done::ReadFailed { error, started };
        self.start(number, async move { Some(reader.run(&pool, read).await.unwrap_or_else(failed)) });
    }
}
