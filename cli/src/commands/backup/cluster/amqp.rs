//! The AMQP definitions of a backup.
//!
//! A restore declares the queues first, and then fills their topics. Only a topic that a declaration has created follows
//! the rules of its virtual host, and is deleted with its queue.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use tidelog_admin::amqp::definitions::native_state;
use tidelog_admin::amqp::management::Management;
use tidelog_amqp::listing::definitions::{File, NativeState, Request, Step};
use tidelog_amqp::listing::{Listed, Listing};
use tidelog_client::{Client, TopicDescription};
use tidelog_command::error::{AmqpError, BackupError, CommandError};
use tidelog_command::options::Options;
use tidelog_command::session::Connection;
use tidelog_command::terminal::{Counted, Progress, printable};
use tidelog_command::views::amqp::listing;
use tidelog_proto::ids::TopicId;

use super::index::{AMQP_FILE, AmqpQueue, Index, read_verified};
use super::omissions::Kind;

/// How often a restore declares the queues again that expire when they are unused.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Definitions {
    file: File,
    /// The queues by their place in the file.
    queues: BTreeMap<String, AmqpQueue>,
}

/// Returns the definitions, and adds their queues to `index`. Removes the topics of deleted queues from `topics`.
pub(super) async fn export(
    client: &Client,
    topics: &mut Vec<TopicDescription>,
    index: &mut Index,
) -> Result<Value, CommandError> {
    let listing = listing(client).await?;
    let definitions = listing.definitions(None);
    let mut queues = lasting_queues(&listing);
    omit_temporary(&listing, topics, index);
    let policies = listing.policies().into_iter().filter(|policy| policy.definition.get("expires").is_some());
    let expiring: BTreeSet<String> = policies.map(|policy| policy.name).collect();

    // An import into the same cluster shows which queues take no policies yet.
    let file = File::parse(&definitions.to_string()).map_err(|error| refusal(&error.to_string()))?;
    let native = native_state(client, true).await?;
    let steps = listing.plan(&file, None, &native).steps.into_iter();
    let ungoverned: BTreeSet<String> = steps.filter(|step| entrusts(&step.request)).map(|step| step.place).collect();
    // A backup that no restore would accept must fail now.
    calls(&file, Listing::default(), &NativeState::default())?;

    let topic_ids: BTreeMap<&str, TopicId> = topics.iter().map(|topic| (topic.name.as_str(), topic.id)).collect();
    for (number, queue) in definitions["queues"].as_array().into_iter().flatten().enumerate() {
        let text = |field: &str| queue[field].as_str().unwrap_or_default();
        let listed = queues.remove(&key(text("vhost"), text("name")));
        let listed = listed.ok_or_else(|| refusal(&format!("queue '{}' is declared twice", text("name"))))?;
        let takes_policies = !ungoverned.contains(&place(number));
        let mut policies = listed.policy.iter().chain(&listed.operator_policy);
        let has_own_topic = match topic_ids.get(listed.native.as_str()) {
            Some(topic_id) => listed.own_topics.contains(topic_id),
            // The queue is newer than the list of topics.
            None => native.topics.contains(&listed.native),
        };
        index.amqp_queues.push(AmqpQueue {
            owns_topic: takes_policies && has_own_topic,
            takes_policies,
            expires: queue["arguments"].get("x-expires").is_some() || policies.any(|name| expiring.contains(name)),
            virtual_host: listed.virtual_host,
            name: listed.name,
            native: listed.native,
        });
    }
    for Listed { name, native, .. } in queues.into_values() {
        index.omissions.add(
            Kind::AmqpQueues,
            format!("the bindings and arguments of AMQP queue {name}; its messages are in queue {native}"),
        );
    }
    Ok(definitions)
}

impl Definitions {
    pub(super) fn read(dir: &Path, index: &Index) -> Result<Self, CommandError> {
        let file = read_verified(&dir.join(AMQP_FILE), index.amqp_checksum)?;
        let queues = (0..).map(place).zip(index.amqp_queues.iter().cloned()).collect();
        Ok(Self { file, queues })
    }

    /// Checks that the cluster would accept the definitions.
    pub(super) async fn check(&self, client: &Client) -> Result<(), CommandError> {
        self.missing(client).await.map(drop)
    }

    /// Returns the native queues that must exist before they are declared.
    pub(super) fn adopted(&self) -> BTreeSet<&str> {
        self.queues.values().filter(|queue| !queue.owns_topic).map(|queue| queue.native.as_str()).collect()
    }

    /// Declares what the cluster lacks.
    pub(super) async fn import(
        &self,
        client: &Client,
        connection: &Connection,
        options: Options,
    ) -> Result<(), CommandError> {
        let calls = self.missing(client).await?;
        if calls.is_empty() {
            return Ok(());
        }
        let progress = Progress::step("AMQP definitions", calls.len(), options.quiet);
        let mut management = Management::connect(connection).await?;
        for step in calls {
            let stopped = |error| AmqpError::Stopped { place: step.place.clone(), error: Box::new(error) };
            management.call(step.guarded_request()).await.map_err(stopped)?;
            progress.advance(1);
        }
        Ok(())
    }

    /// Keeps the imported queues from expiring, for as long as the future is polled.
    pub(super) async fn keep_alive(&self, connection: &Connection) -> Result<Infallible, CommandError> {
        let mut calls = calls(&self.file, Listing::default(), &NativeState::default())?;
        calls.retain(|call| self.queues.get(&call.place).is_some_and(|queue| queue.expires));
        if calls.is_empty() {
            return std::future::pending().await;
        }
        let mut management = Management::connect(connection).await?;
        loop {
            for call in &calls {
                management.call(call.request.clone()).await?;
            }
            tokio::time::sleep(KEEP_ALIVE_INTERVAL).await;
        }
    }

    /// Returns the native names that the import has changed, by the old ones. Of two queues with the same usual name,
    /// the first to be declared gets it.
    pub(super) async fn new_names(&self, client: &Client) -> Result<BTreeMap<String, String>, CommandError> {
        let mut current = lasting_queues(&listing(client).await?);
        let mut names = BTreeMap::new();
        for old in self.queues.values() {
            let new = current.remove(&key(&old.virtual_host, &old.name));
            let new = new.ok_or_else(|| refusal(&format!("queue '{}' has ended during the restore", old.name)))?;
            if new.native != old.native {
                if !old.owns_topic {
                    return Err(refusal(&format!("another queue has taken the native name {}", old.native)));
                }
                names.insert(old.native.clone(), new.native);
            }
        }
        Ok(names)
    }

    async fn missing(&self, client: &Client) -> Result<Vec<Step>, CommandError> {
        let mut calls = calls(&self.file, listing(client).await?, &native_state(client, true).await?)?;
        calls.retain(|call| {
            !entrusts(&call.request) || self.queues.get(&call.place).is_some_and(|it| it.takes_policies)
        });
        Ok(calls)
    }
}

fn omit_temporary(listing: &Listing, topics: &mut Vec<TopicDescription>, index: &mut Index) {
    let all = listing.all();
    let exclusive = all.iter().filter(|it| it.flags.contains(&"exclusive")).count() as u64;
    if exclusive > 0 {
        index
            .omissions
            .add(Kind::NotSaved, Counted(exclusive, "exclusive AMQP queue", "exclusive AMQP queues").to_string());
    }
    // A successor may need their names.
    let deleted: BTreeSet<_> =
        all.iter().filter(|it| it.flags.contains(&"deleted")).flat_map(|it| &it.own_topics).collect();
    for topic in topics.extract_if(.., |topic| deleted.contains(&topic.id)) {
        index.omissions.add(Kind::Topics, format!("topic {} of a deleted AMQP queue", topic.name));
    }
}

fn lasting_queues(listing: &Listing) -> BTreeMap<[String; 2], Listed> {
    let mut queues = listing.all();
    queues
        .retain(|it| it.exchange_type.is_none() && !it.flags.contains(&"exclusive") && !it.flags.contains(&"deleted"));
    queues.into_iter().map(|queue| (key(&queue.virtual_host, &queue.name), queue)).collect()
}

/// Returns what identifies a queue. Leading slashes do not distinguish virtual hosts.
fn key(virtual_host: &str, name: &str) -> [String; 2] {
    [virtual_host.trim_start_matches('/'), name].map(str::to_owned)
}

/// Returns the calls that import all of a file, or else fails.
fn calls(file: &File, listing: Listing, native: &NativeState) -> Result<Vec<Step>, CommandError> {
    let plan = listing.plan(file, None, native);
    let unsupported = plan.findings.iter().filter(|finding| finding.is_unsupported);
    if let Some(problem) = unsupported.map(|it| format!("{}: {}", it.place, it.text)).chain(plan.obstacles).next() {
        return Err(refusal(&problem));
    }
    Ok(plan.steps)
}

/// Checks whether a call puts a queue under policies although no declaration has created its topic.
fn entrusts(request: &Request) -> bool {
    matches!(request.target.split('/').collect::<Vec<_>>()[..], ["", "api", "queues", _, _, "policies"])
}

fn place(queue: usize) -> String {
    format!("queues[{queue}]")
}

fn refusal(problem: &str) -> CommandError {
    BackupError::Definitions { problem: printable(problem) }.into()
}
