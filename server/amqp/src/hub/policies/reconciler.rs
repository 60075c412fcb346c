//! Makes native queues follow their policies.
//!
//! Each step compares what is wanted with the metadata, and sets its mark before it changes that. So any broker can
//! repeat it, and the leader of `__amqp` completes or corrects what another has left.

use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::connections::Attempts;
use tidelog_proto::api::v1;
use tidelog_proto::ids::{TopicId, TopicName};
use tidelog_raft::metadata::Queue;
use tokio::time::{sleep, timeout};

use super::plan::{self, wanted};
use crate::errors::{PATIENCE, Retries, unavailable};
use crate::hub::alerts::LetterAlerts;
use crate::hub::cluster::Cluster;
use crate::hub::declarations::Declarations;
use crate::hub::log::TopologyLog;
use crate::hub::log::agenda::Agenda;
use crate::hub::storage::native::{NativeQueues, changes};
use crate::hub::storage::{HOLD, QueueStorage};
use crate::topology::arguments::Options;
use crate::topology::decoded::Decoded;
use crate::topology::entry::{Declared, Kind};
use crate::topology::names;
use crate::wire::fault::{Code, Result, ensure};

const INTERVAL: Duration = Duration::from_secs(2);

/// Gives native queues the configs and the dead-letter topics that their policies ask for.
pub(crate) struct PolicyReconciler {
    cluster: Arc<Cluster>,
    alerts: Arc<LetterAlerts>,
    log: Arc<TopologyLog>,
    declarations: Arc<Declarations>,
    native: Arc<NativeQueues>,
    storage: Arc<QueueStorage>,
}

impl PolicyReconciler {
    pub(in crate::hub) fn new(
        cluster: &Arc<Cluster>,
        alerts: &Arc<LetterAlerts>,
        log: &Arc<TopologyLog>,
        declarations: &Arc<Declarations>,
        native: &Arc<NativeQueues>,
        storage: &Arc<QueueStorage>,
    ) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            alerts: Arc::clone(alerts),
            log: Arc::clone(log),
            declarations: Arc::clone(declarations),
            native: Arc::clone(native),
            storage: Arc::clone(storage),
        }
    }

    /// Completes, on the leader of `__amqp`, what the broker that has changed a policy has left undone.
    pub(in crate::hub) async fn run(self: Arc<Self>) {
        let failures = Attempts::default();
        let mut agenda = Agenda::new(Kind::Queue);
        loop {
            sleep(INTERVAL).await;
            let is_used =
                [Kind::Policy, Kind::Governed, Kind::Route].into_iter().any(|kind| self.log.topology().count(kind) > 0);
            if !is_used || !self.log.leads_topology() || self.log.catch_up().await.is_err() {
                agenda = Agenda::new(Kind::Queue);
                continue;
            }
            for queue in self.log.next_round(&mut agenda) {
                let result = self.enforce_policies(&queue).await;
                if result.is_err() {
                    agenda.revisit(queue.id, Duration::ZERO);
                }
                if let Err(fault) = self.alert(&queue, result)
                    && let Some(failures) = failures.count()
                {
                    tracing::warn!(%queue, failures, error = fault.text, "failed to apply a policy, will retry");
                }
            }
        }
    }

    /// Applies the policies to a queue. A lasting obstacle raises an alert, so that no policy makes a declaration fail.
    pub(crate) async fn enforce_or_alert(&self, queue: &Declared) -> Result<()> {
        self.alert(queue, Box::pin(self.enforce_policies(queue)).await)
    }

    /// Returns how long a consumer can hold a message. The native queue follows a policy only a moment later.
    pub(crate) fn lock_max(&self, queue: &Declared) -> Option<Duration> {
        let key = "lock_max_ms";
        if self.governed_configs(queue).iter().any(|governed| governed == key) {
            return wanted(&queue.options(), key)?.parse().ok().map(Duration::from_millis);
        }
        Some(self.cluster.native_queue(&queue.native)?.configs.policy().lock_max)
    }

    /// Lets a quorum queue deliver urgent messages first. That makes it read ahead, so it starts with the first one.
    pub(crate) async fn enable_priorities(&self, queue: &Declared) -> Result<()> {
        let Some(native) = self.governable(queue).filter(|it| queue.creates_topic && config(it, "priority").is_none())
        else {
            return Ok(());
        };
        let request = v1::PutQueueRequest { configs: changes(&[("priority", "true")]), ..Default::default() };
        let altered = self.native.alter(&native, request).await;
        if self.storage.is_deleted(queue) { Ok(()) } else { altered }
    }

    /// Gives a queue its dead-letter topic, its limits and the record of its route, in that order.
    pub(super) async fn enforce_policies(&self, queue: &Declared) -> Result<()> {
        // A queue that has lost its expiry must not count as expired when it gets the next.
        if queue.options().expires_ms.is_none() && self.log.topology().is_marked_dormant(queue.id) {
            self.log.write(vec![Kind::Used.on(queue.id)]).await?;
        }
        // A maximum length can make dead letters at once.
        if queue.options().next_exchange.is_some() {
            self.attach_letters(queue).await?;
        }
        let Some(native) = self.governable(queue) else { return Ok(()) };
        let options = Arc::clone(&queue.options());
        self.enforce_limits(queue, &native).await?;
        // Otherwise, the call for the newer policy records its route.
        if options == *queue.options() { self.record_route(queue, &options).await } else { Ok(()) }
    }

    /// Records the route of the options whose limits the native queue has now.
    pub(super) async fn record_route(&self, queue: &Declared, options: &Options) -> Result<()> {
        let mark = plan::route_mark(&self.log.topology(), queue, options);
        self.log.write(mark.into_iter().collect()).await
    }

    /// Gives a dead-letter topic to a stored queue that was declared without one. It stays until the queue ends.
    pub(super) async fn attach_letters(&self, queue: &Declared) -> Result<()> {
        let retries = Retries::new();
        while let Some(native) = self.governable(queue).filter(|_| queue.own_options.next_exchange.is_none()) {
            match self.try_attach_letters(queue, &native).await {
                Ok(()) => break,
                Err(fault) if fault.code == Code::NotFound => retries.after(unavailable(fault.reason())).await?,
                Err(fault) => retries.after(fault).await?,
            }
        }
        Ok(())
    }

    /// Checks whether a dead-letter exchange from a policy would have to attach a topic to a queue.
    pub(super) fn lacks_letters(&self, queue: &Declared) -> bool {
        queue.own_options.next_exchange.is_none()
            && self.governable(queue).is_some()
            && self.storage.letters_of(queue).is_none()
    }

    /// Checks that no other topic is in the way of [`Self::attach_letters`]. Changes nothing.
    pub(super) fn check_letter_topic(&self, queue: &Declared, is_entrusted: bool) -> Result<()> {
        let name = names::dead_letters(&queue.native);
        let metadata = self.cluster.metadata();
        // With the mark `LetterTopic`, the forwarder would take the letters of that other topic.
        let current = self.storage.native_of(queue).and_then(|native| metadata.topic(native.dead_letter_topic?));
        ensure!(current.is_none_or(|it| it.name == name), PreconditionFailed, "{queue} has another dead-letter topic");
        let Some(topic) = metadata.topic_by_name(&name) else { return Ok(()) };
        let is_own = match self.log.topology().decoded_mark(queue.id, Kind::LetterTopic) {
            Some(Decoded::LetterTopic { topic_id: Some(marked) }) => marked == topic.id,
            Some(_) => self.cluster.allows_hold(&name),
            // A restored queue brings its topic along.
            None => is_entrusted && current.is_some(),
        };
        ensure!(is_own, PreconditionFailed, "the topic {name} was not created for the dead letters of {queue}");
        Ok(())
    }

    /// Deletes the dead-letter topic that was created for a refused policy, unless another uses it by now.
    pub(super) async fn detach_letters(&self, queue: &Declared) -> Result<()> {
        let mark = self.log.topology().mark(queue.id, Kind::LetterTopic).cloned();
        let Some(mark) = mark.filter(|_| !self.storage.forwards_letters(queue)) else { return Ok(()) };
        self.native.delete_topics(mark.own_topics()).await?;
        self.declarations.remove(vec![mark.id]).await
    }

    fn alert(&self, queue: &Declared, enforced: Result<()>) -> Result<()> {
        match enforced {
            Err(fault) if fault.code == Code::PreconditionFailed => {
                self.alerts.report(queue, &format!("its policy cannot be applied: {}", fault.reason()));
                Ok(())
            }
            Err(fault) if fault.code == Code::NotFound => Ok(()),
            result => result,
        }
    }

    async fn enforce_limits(&self, queue: &Declared, native: &Queue) -> Result<()> {
        let mut governed = self.governed_configs(queue);
        if governed != self.marked_configs(queue) {
            self.log.write(vec![Decoded::Governed { config_keys: &governed }.on(queue.id)]).await?;
        }
        governed.retain(|key| config(native, key) != wanted(&queue.options(), key).as_deref());
        if governed.is_empty() {
            return Ok(());
        }
        // The length of an outdated policy would drop messages.
        self.log.catch_up().await?;
        let change = |key: String| v1::ConfigChange { value: wanted(&queue.options(), &key), key };
        let configs = governed.into_iter().map(change).collect();
        self.native.alter(native, v1::PutQueueRequest { configs, ..Default::default() }).await
    }

    async fn try_attach_letters(&self, queue: &Declared, native: &Queue) -> Result<()> {
        let name = names::dead_letters(&queue.native);
        let topic_id = self.letter_topic(queue, &name).await?;
        if native.dead_letter_topic != Some(topic_id) {
            if self.governable(queue).is_none() {
                // The deletion of the queue may have missed the new topic.
                let is_unused = self.cluster.native_queue(&name).is_none();
                return if is_unused { self.native.delete_topics(vec![topic_id]).await.map(drop) } else { Ok(()) };
            }
            self.native
                .alter(native, v1::PutQueueRequest { attach_dead_letter_topic: true, ..Default::default() })
                .await?;
        }
        let letters =
            self.cluster.native_queue(&name).ok_or_else(|| unavailable("the metadata of this broker lags behind"))?;
        if config(&letters, "on_disk_low").is_none() && self.cluster.allows_hold(&name) {
            self.native.alter(&letters, v1::PutQueueRequest { configs: changes(&HOLD), ..Default::default() }).await?;
        }
        Ok(())
    }

    /// Returns the topic for the dead letters of a policy, and creates it if it is missing.
    async fn letter_topic(&self, queue: &Declared, name: &TopicName) -> Result<TopicId> {
        let existing = || self.cluster.metadata().topic_by_name(name).map(|topic| topic.id);
        let is_marked = |topic_id| {
            self.log.topology().decoded_mark(queue.id, Kind::LetterTopic) == Some(Decoded::LetterTopic { topic_id })
        };
        if let Some(topic_id) = existing().filter(|id| is_marked(Some(*id))) {
            return Ok(topic_id);
        }
        self.log.catch_up().await?;
        self.check_letter_topic(queue, queue.is_entrusted())?;
        if existing().is_none() {
            if !is_marked(None) {
                self.log.write(vec![Kind::LetterTopic.on(queue.id)]).await?;
            }
            timeout(PATIENCE, self.native.create_topics(self.cluster.own_access(), &[name])).await??;
        }
        let topic_id = existing().ok_or_else(|| unavailable("the metadata of this broker lags behind"))?;
        self.check_letter_topic(queue, queue.is_entrusted())?;
        self.log.write(vec![Decoded::LetterTopic { topic_id: Some(topic_id) }.on(queue.id)]).await?;
        Ok(topic_id)
    }

    /// Returns the keys of the configs that a policy changes, or has ever changed.
    fn governed_configs(&self, queue: &Declared) -> Vec<String> {
        plan::governed_keys(&self.marked_configs(queue), &queue.own_options, &queue.options())
    }

    fn marked_configs(&self, queue: &Declared) -> Vec<String> {
        match self.log.topology().decoded_mark(queue.id, Kind::Governed) {
            Some(Decoded::Governed { config_keys }) => config_keys.to_vec(),
            _ => Vec::new(),
        }
    }

    /// Returns the native queue of a queue that has a topic of its own or is entrusted, and has not ended.
    fn governable(&self, queue: &Declared) -> Option<Arc<Queue>> {
        let native = self.storage.native_of(queue).filter(|_| !queue.has_ended())?;
        (queue.is_entrusted() || self.storage.own_topics(queue).contains(&native.topic_id)).then_some(native)
    }
}

fn config<'a>(native: &'a Queue, key: &str) -> Option<&'a str> {
    native.configs.iter().find(|(other, _)| *other == key).map(|(_, value)| value)
}
