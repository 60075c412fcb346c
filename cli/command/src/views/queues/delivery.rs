//! When and how a task is delivered.

use std::time::Duration;

use clap::Args;
use tidelog_client::Record;
use tidelog_proto::queue::PRIORITY_MAX;
use tidelog_records::clock::now_ms;

use crate::views::values;

/// The flags that control the delivery of a task.
#[derive(Clone, Debug, Args)]
pub struct Delivery {
    /// Delay the delivery of the task by this long, such as 5m. The delay must be below the queue's ttl_ms, and within
    /// the topic's retention_ms plus the queue's retention_hold_ms: 14 days by default.
    #[arg(long, value_name = "TIME", value_parser = values::seconds)]
    pub delay: Option<Duration>,
    /// Deliver the task at this time, such as 18:00, 'tomorrow 06:30' or 2027-03-01T06:30:00Z.
    #[arg(long, value_name = "TIME", conflicts_with = "delay", value_parser = values::time_ms)]
    pub at: Option<i64>,
    /// Time to live, such as 1h: the task expires this long after it becomes due for delivery.
    #[arg(long, value_name = "TIME", value_parser = values::seconds)]
    pub ttl: Option<Duration>,
    /// Priority from 0 to 9. Higher priorities are delivered first, provided that the queue was created or altered with
    /// --priority.
    #[arg(long, value_name = "N", value_parser = priority)]
    pub priority: Option<u8>,
    /// ID for deduplication. Within dedup_window_ms (a queue config), the queue drops later tasks with the same ID in
    /// the same partition.
    #[arg(long, value_name = "ID", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub message_id: Option<String>,
}

impl Delivery {
    /// Sets the delivery headers of a record.
    pub fn apply(&self, mut record: Record) -> Record {
        let after = |ms: i64, time: Duration| ms.saturating_add(i64::try_from(time.as_millis()).unwrap_or(i64::MAX));
        let due_ms = self.at.or_else(|| self.delay.map(|delay| after(now_ms(), delay)));
        if let Some(due_ms) = due_ms {
            record = record.deliver_at(due_ms);
        }
        if let Some(ttl) = self.ttl {
            record = record.expires_at(after(due_ms.unwrap_or_else(now_ms), ttl));
        }
        if let Some(priority) = self.priority {
            record = record.priority(priority);
        }
        match &self.message_id {
            Some(id) => record.message_id(id),
            None => record,
        }
    }
}

/// Parses the priority of a task.
///
/// # Errors
/// The text is not a priority.
pub fn priority(text: &str) -> Result<u8, String> {
    let priority = text.parse().ok().filter(|priority| *priority <= PRIORITY_MAX);
    priority.ok_or_else(|| format!("a priority is a whole number from 0 to {PRIORITY_MAX}"))
}
