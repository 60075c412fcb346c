//! Encodes batches on several processors, because compressing a batch takes far longer than sending it.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::accumulator::QueuedBatch;
use super::batch::Encoded;

/// Encoding is spread over several threads only if the batches add up to at least this size. For less data, starting a
/// helper thread takes longer than the encoding itself.
const HELPED_BYTES_MIN: usize = 64 * 1024;

/// Encodes batches on up to `at_once` processors. Returns them in the same order.
pub(super) async fn encode<T: Send + 'static>(drained: Vec<QueuedBatch<T>>, at_once: usize) -> Vec<Encoded<T>> {
    let bytes: usize = drained.iter().map(|batch| batch.buffered_bytes).sum();
    let count = drained.len();
    let helpers = at_once.min(drained.len()).saturating_sub(1);
    if helpers == 0 || bytes < HELPED_BYTES_MIN {
        return drained.into_iter().map(QueuedBatch::encode).collect();
    }

    let waiting = Arc::new(Mutex::new(drained.into_iter().enumerate()));
    let (sender, mut helped) = mpsc::channel(count);
    for _ in 0..helpers {
        let waiting = Arc::clone(&waiting);
        let sender = sender.clone();
        // The channel has room for all batches. Sending fails only if the producer is gone.
        spawn_blocking(move || encode_waiting(&waiting, |encoded| drop(sender.try_send(encoded))));
    }
    drop(sender);

    let mut encoded: Vec<_> = (0..count).map(|_| None).collect();
    encode_waiting(&waiting, |(index, batch)| encoded[index] = Some(batch));
    // Wait for the batches that helper threads have taken, not for the helper tasks themselves. A helper that has not
    // started may never start, if all blocking threads are waiting for this producer.
    for _ in 0..encoded.iter().filter(|batch| batch.is_none()).count() {
        let (index, batch) = helped.recv().await.expect("a helper returns every batch that it takes");
        encoded[index] = Some(batch);
    }
    encoded.into_iter().flatten().collect()
}

/// Encodes the remaining batches one after another, and passes each to `done` with its index.
fn encode_waiting<T>(
    waiting: &Mutex<impl Iterator<Item = (usize, QueuedBatch<T>)>>,
    mut done: impl FnMut((usize, Encoded<T>)),
) {
    loop {
        let next = waiting.lock().next();
        let Some((index, batch)) = next else { return };
        done((index, batch.encode()));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tidelog_proto::batch::{Compression, NewRecord};
    use tidelog_proto::ids::{PartitionId, TopicName};
    use tokio::runtime::Builder;
    use tokio::time::timeout;

    use super::super::accumulator::{Accumulator, BatchSettings};
    use super::super::batch::Batch;
    use super::*;

    /// Returns `count` batches of 32 KiB each. Each batch carries its index in `tokens`, so that tests can identify it.
    fn drained(count: usize) -> Vec<QueuedBatch<Vec<usize>>> {
        let settings = BatchSettings {
            compression: Compression::Lz4,
            batch_bytes: 32 * 1024,
            batch_bytes_max: 64 * 1024,
            buffer_bytes: 16 * 1024 * 1024,
            linger: Duration::ZERO,
            is_transactional: false,
        };
        let mut accumulator = Accumulator::new(settings);
        let slot = accumulator.slot(&TopicName::new("t").unwrap(), PartitionId::new(0));
        let value = vec![b'x'; 32 * 1024];
        for number in 0..count {
            let record = NewRecord { value: Some(&value), ..NewRecord::default() };
            let join = |tokens: &mut Vec<usize>| tokens.push(number);
            accumulator.append(slot, &record, value.len(), None, || Duration::ZERO, join).unwrap();
        }
        accumulator.take_created_until(Duration::MAX)
    }

    #[test]
    fn batches_stay_in_order_with_any_number_of_threads() {
        let runtime = Builder::new_current_thread().build().unwrap();
        for at_once in [1, 2, 7] {
            let encoded = runtime.block_on(encode(drained(50), at_once)).into_iter().map(Result::unwrap);
            let encoded: Vec<Batch<Vec<usize>>> = encoded.collect();
            let numbers: Vec<usize> = encoded.iter().flat_map(|batch| batch.tokens.clone()).collect();
            assert_eq!(numbers, (0..50).collect::<Vec<_>>(), "{at_once} at once");
            assert!(encoded.iter().all(|batch| batch.records.bytes().len() < 1024));
        }
    }

    #[test]
    fn encoding_completes_while_all_threads_of_the_runtime_are_busy() {
        let runtime = Builder::new_current_thread().enable_time().max_blocking_threads(1).build().unwrap();
        let (release, taken) = std::sync::mpsc::sync_channel::<()>(1);
        let busy = runtime.spawn_blocking(move || taken.recv());
        let encoded = runtime.block_on(async { timeout(Duration::from_secs(30), encode(drained(5), 4)).await });
        assert_eq!(encoded.unwrap().len(), 5);
        release.send(()).unwrap();
        runtime.block_on(busy).unwrap().unwrap();
    }
}
