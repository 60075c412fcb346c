//! `tidelog topic alter --replication-factor`.

use serde_json::json;
use tidelog_client::Admin;
use tidelog_command::blocked_moves::{SUPERSEDED_AFTER, unless_blocked};
use tidelog_command::error::{ClusterError, CommandError};
use tidelog_command::losses::{Loss, Losses};
use tidelog_command::session::POLL_INTERVAL;
use tidelog_command::terminal::{Counted, Progress};
use tokio::time::{Instant, sleep};

/// Validates the change, and describes the redundancy that it gives up.
pub(super) async fn losses(admin: &Admin, topic: &str, factor: u32) -> Losses {
    admin.validate_replication_factor(topic, factor).await?;
    let partitions = admin.describe_topic(topic).await?.partitions;
    let dropped: usize = partitions.iter().map(|it| it.replicas.len().saturating_sub(factor as usize)).sum();
    if dropped == 0 {
        return Ok(Vec::new());
    }
    let risk = if factor < 3 { "; a partition then stops when one of its brokers does" } else { "" };
    let text = format!("topic {topic} loses {}, but no records{risk}", Counted(dropped as u64, "replica", "replicas"));
    Ok(vec![Loss::new(text, json!({ "topic": topic, "records": 0 }))])
}

/// Changes the replication factor, and waits until every partition has it.
pub(super) async fn change(admin: &Admin, topic: &str, factor: u32, is_quiet: bool) -> Result<(), CommandError> {
    // A user that may not watch the moves must learn that before they start.
    admin.describe_topic(topic).await?;
    admin.set_replication_factor(topic, factor).await?;
    let progress = Progress::partitions(is_quiet);
    let moved = async {
        let mut superseded_since = None;
        loop {
            let partitions = admin.describe_topic(topic).await?.partitions;
            if let Some(other) = partitions.iter().find(|it| it.replicas.len() != factor as usize) {
                if superseded_since.get_or_insert_with(Instant::now).elapsed() > SUPERSEDED_AFTER {
                    let partition = format!("{topic}/{}", other.partition);
                    return Err(ClusterError::Superseded { partition, brokers: other.replicas.clone() }.into());
                }
            } else {
                superseded_since = None;
                match partitions.iter().filter(|it| it.is_moving).count() {
                    0 => return Ok(()),
                    moving => progress.left(moving as u64),
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    unless_blocked(admin, |name, _| name == topic, moved).await
}
