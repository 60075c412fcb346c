//! Shows queues with their lengths and rates.

use std::collections::HashMap;
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use serde_json::{Value as Json, json};
use tokio::time::timeout;

use super::{Call, Reply};
use crate::definitions::objects::{json_of, queue_type};
use crate::errors::PATIENCE;
use crate::hub::storage::Statistics;
use crate::topology::entry::{Declared, Kind, Totals};
use crate::topology::policy::pattern::Pattern;
use crate::wire::fault::{Code, Result, ensure, fault};

/// RabbitMQ's default and limit.
const PAGE_SIZE: usize = 100;
const PAGE_SIZE_MAX: usize = 500;

/// The queues that one call counts at a time.
const COUNTS_MAX: usize = 32;

impl Call<'_> {
    pub(super) async fn show_queue(&self, virtual_host: &str, name: &str) -> Result<Reply> {
        let queue = self.find(&Kind::Queue.named(virtual_host, name)).await?;
        Ok(Reply::of(&self.counted(&queue).await?))
    }

    /// Lists all queues that the caller may describe. As in RabbitMQ, only a page can be filtered.
    pub(super) async fn list_queues(&self, virtual_host: Option<&str>) -> Result<Reply> {
        if let Some(virtual_host) = virtual_host {
            self.check_exists(virtual_host)?;
        }
        let mut queues = self.visible_queues(virtual_host);
        let Some(page) = self.number("page")? else { return Ok(Reply::of(&self.count_all(&queues).await?.into())) };
        let page_size = self.number("page_size")?.unwrap_or(PAGE_SIZE);
        ensure!(page_size <= PAGE_SIZE_MAX, PreconditionFailed, "page_size must be at most {PAGE_SIZE_MAX}");
        let total_count = queues.len();
        if let Some(name) = self.parameter("name")? {
            let pattern = Pattern::ignoring_case(&if self.flag("use_regex")? { name } else { regex::escape(&name) })?;
            queues.retain(|queue| pattern.matches(&queue.name));
        }

        let page_count = queues.len().div_ceil(page_size);
        ensure!(page <= page_count.max(1), PreconditionFailed, "page {page} is out of range: there are {page_count}");
        let items = self.count_all(queues.chunks(page_size).nth(page - 1).unwrap_or_default()).await?;
        // An autoscaler would take a missing length for 0, and stop the workers.
        if let Some(item) = items.iter().find(|item| item["state"] == "down") {
            return Err(fault!(Unavailable, "queue {} has no leader", item["name"]));
        }
        Ok(Reply::of(&json!({
            "filtered_count": queues.len(),
            "item_count": items.len(),
            "items": items,
            "page": page,
            "page_count": page_count,
            "page_size": page_size,
            "total_count": total_count,
        })))
    }

    pub(super) fn visible_queues(&self, virtual_host: Option<&str>) -> Vec<Arc<Declared>> {
        let mut queues: Vec<_> = self.hub.log.topology().created_queues().cloned().collect();
        queues.retain(|queue| !queue.has_ended() && virtual_host.is_none_or(|host| queue.is_in(host)));
        let mut admitted = HashMap::new();
        queues.retain(|queue| {
            let host = admitted.entry(queue.virtual_host.clone());
            *host.or_insert_with_key(|host| self.hub.virtual_hosts.is_admitted(self.rights, host))
                && self.rights.sees_queue(&self.access, queue)
        });
        queues.sort_by(|a, b| (&a.virtual_host, &a.name).cmp(&(&b.virtual_host, &b.name)));
        queues
    }

    async fn count_all(&self, queues: &[Arc<Declared>]) -> Result<Vec<Json>> {
        let counts = stream::iter(0..queues.len()).map(|index| self.counted(&queues[index])).buffered(COUNTS_MAX);
        let counts: Vec<_> = timeout(PATIENCE, counts.collect()).await?;
        let objects = queues.iter().zip(counts).filter_map(|(queue, counted)| match counted {
            Ok(object) => Some(object),
            Err(fault) if fault.code == Code::NotFound => None,
            Err(_) => Some(described(queue, "down")),
        });
        Ok(objects.collect())
    }

    async fn counted(&self, queue: &Declared) -> Result<Json> {
        let mut object = described(queue, "running");
        // An exclusive queue has no counts here, because only the broker of its connection knows them.
        if queue.exclusive {
            return Ok(object);
        }

        let Statistics { ready, unacknowledged, consumers, totals, earlier } =
            self.hub.storage.statistics(queue).await?;
        let rate = |count: fn(&Totals) -> u64| {
            earlier.filter(|earlier| earlier.at < totals.at).map_or(0.0, |earlier| {
                count(&totals).saturating_sub(count(&earlier)) as f64 / (totals.at - earlier.at).as_secs_f64()
            })
        };
        object["messages"] = json!(ready + unacknowledged);
        object["messages_ready"] = json!(ready);
        object["messages_unacknowledged"] = json!(unacknowledged);
        object["consumers"] = json!(consumers);
        // Rates need the earlier totals, which only an entry keeps.
        if self.hub.log.known(queue).is_none() {
            return Ok(object);
        }
        object["message_stats"] = json!({
            "publish": totals.published,
            "publish_details": { "rate": rate(|it| it.published) },
            "deliver_get": totals.delivered,
            "deliver_get_details": { "rate": rate(|it| it.delivered) },
        });
        Ok(object)
    }

    fn number(&self, name: &str) -> Result<Option<usize>> {
        let Some(text) = self.parameter(name)? else { return Ok(None) };
        let number = text.parse().ok().filter(|number| *number > 0);
        ensure!(number.is_some(), PreconditionFailed, "the parameter {name} must be a number from 1 on");
        Ok(number)
    }
}

fn described(queue: &Declared, state: &str) -> Json {
    let mut object = json_of(queue);
    object["type"] = json!(queue_type(queue));
    object["exclusive"] = json!(queue.exclusive);
    object["policy"] = json!(queue.options().policy);
    object["operator_policy"] = json!(queue.options().operator_policy);
    object["state"] = json!(state);
    object
}
