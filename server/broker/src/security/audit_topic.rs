//! Writes the audit log to the topic `__audit`, one JSON object per record, at least once.

use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::api::v1;
use tidelog_proto::batch::{BatchBuilder, Compression, NewRecord};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{PartitionId, TopicName};
use tidelog_proto::security::AUDIT_TOPIC;
use tidelog_raft::metadata::{ConfigValue, TopicConfigKey};
use tokio::time::{sleep, timeout};

use crate::clock::now_ms;
use crate::cluster::create_topics::create_internal;
use crate::replicas::{Node, append};

/// How often repeated events are summed up.
const FLUSH_INTERVAL: Duration = Duration::from_secs(60);

/// A batch takes no further record once it has this size. A record has a few hundred kilobytes at most.
const BATCH_BYTES: usize = 256 * 1024;

/// The timeout of a write, and the longest pause after a failed one.
const PATIENCE: Duration = Duration::from_secs(10);

/// Records stay for 90 days. Any client can cause records, so the size has a limit too.
const CONFIGS: [(TopicConfigKey, ConfigValue); 5] = [
    // A lower default of the cluster would refuse the batches.
    (TopicConfigKey::BatchBytesMax, ConfigValue::Number(1024 * 1024)),
    (TopicConfigKey::RetentionMs, ConfigValue::Number(90 * 24 * 60 * 60 * 1000)),
    (TopicConfigKey::RetentionBytes, ConfigValue::Number(4 * 1024 * 1024 * 1024)),
    (TopicConfigKey::SegmentBytes, ConfigValue::Number(16 * 1024 * 1024)),
    (TopicConfigKey::CleanupPolicy, ConfigValue::Word("delete")),
];

/// Writes the records of this broker until the node stops.
pub async fn run(node: Arc<Node>) {
    let gate = &node.plane.gate;
    let flush = async {
        loop {
            sleep(FLUSH_INTERVAL).await;
            let is_stored = gate.security().borrow().version > 0;
            gate.audit.flush(is_stored);
        }
    };
    tokio::join!(flush, write_all(&node));
}

async fn write_all(node: &Node) {
    let Some(mut unwritten) = node.plane.gate.audit.unwritten.lock().take() else { return };
    let mut records = Vec::new();
    while let Some(first) = unwritten.recv().await {
        let mut bytes = first.len();
        records.push(first);
        while let Some(record) = (bytes < BATCH_BYTES).then(|| unwritten.try_recv().ok()).flatten() {
            bytes += record.len();
            records.push(record);
        }
        drop(node.metadata.security().wait_for(|security| security.version > 0).await);
        let mut pause = Duration::from_millis(50);
        while let Err(error) = timeout(PATIENCE, write(node, &records)).await.unwrap_or_else(|_| Err(failed("timeout")))
        {
            if pause < PATIENCE && pause * 2 >= PATIENCE {
                tracing::warn!(error = error.message, "failed to write to the topic of the audit log, will retry");
            }
            pause = PATIENCE.min(pause * 2);
            sleep(pause).await;
        }
        records.clear();
    }
}

async fn write(node: &Node, records: &[String]) -> Result<(), v1::Error> {
    let (name, state) = (TopicName::new(AUDIT_TOPIC).map_err(failed)?, node.metadata.state().borrow().clone());
    let Some(topic) = state.topic_by_name(&name) else {
        return create_internal(node, name, &CONFIGS).await.and_then(|()| Err(failed("the topic is new")));
    };
    let mut builder = BatchBuilder::new(Compression::None);
    for record in records {
        builder
            .push(&NewRecord { timestamp: now_ms(), value: Some(record.as_bytes()), ..NewRecord::default() })
            .map_err(failed)?;
    }
    append::write(node, topic.id, PartitionId::new(0), vec![builder.finish().map_err(failed)?], &mut 0).await
}

fn failed(reason: impl ToString) -> v1::Error {
    v1::Error::new(ErrorCode::LeaderNotAvailable, reason.to_string())
}
