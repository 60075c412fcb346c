//! Copies the logins, the cluster configs and AMQP's topology to the image of a standby.
//!
//! They are copied at once, however far the records are behind, so that a revoked login does not survive a promotion.
//! For the same reason, the older copy of a part is removed if the source refuses to show that part.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message as _;
use tidelog_broker::amqp_topology::{LatestRecords, StoredQueue, may_have_bindings};
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{Offset, TopicId, TopicName};
use tidelog_proto::security::{AMQP_TOPIC, AccessMode, Name};
use tidelog_raft::metadata::MirrorPhase;
use tidelog_raft::metadata::security::{Security, admin};

use super::deletions::Deletions;
use crate::differences::{Difference, Differences, STANDBY_DENIED, some_of};
use crate::image::{Image, PART_BYTES_MAX, Part};
use crate::promotion::standby::{ClusterConfigs, kept_users};
use crate::run::{Run, other_topics};
use crate::source::Source;
use crate::source::error::SourceError;
use crate::source::layout::Layout;
use crate::source::native::Native;
use crate::source::native::standby::{ReadFailure, Unreadable};

const NO_LOGINS: &str = "users, passwords, tokens, rules and quotas are not copied";
const NO_BINDINGS: &str = "AMQP's exchanges and bindings are not copied";
const NO_CONFIGS: &str = "the configs of the cluster are not copied";

/// A name that only a rule for all topics or groups is likely to cover.
const ANY_NAME: &str = "tidelog-any-name";

pub(super) struct Standby {
    id: u64,
    image: Image,
    /// The source's logins, decoded and as the source has sent them.
    logins: Option<(Security, Bytes)>,
    amqp: Option<Amqp>,
    pub(super) deletions: Deletions,
    /// The source's users, if they are copied.
    pub(super) users: BTreeSet<Name>,
}

/// What was read from the source's `__amqp`.
#[derive(Default)]
struct Amqp {
    latest: LatestRecords,
    next_offset: Offset,
    saved: Bytes,
    queues: Vec<StoredQueue>,
}

impl Standby {
    pub(super) fn new(run: &Run, id: u64) -> Self {
        Self {
            id,
            image: Image::new(&run.protocol),
            logins: None,
            amqp: None,
            deletions: Deletions::default(),
            users: BTreeSet::new(),
        }
    }

    /// Copies each part, also if another one fails.
    pub(super) async fn copy(&mut self, run: &Run, native: &Native, problems: &mut Vec<String>) -> Differences {
        self.image.forget_old_writes();
        let mut differences = Differences::default();
        let logins = self.read_logins(run, native, &mut differences).await;
        let amqp = self.read_amqp(run, native).await;
        let configs = read_configs(run, native, &mut differences).await;
        let parts = [
            (Part::Logins(self.id), logins, NO_LOGINS, "connect to it with TLS, as a user with read on security"),
            (Part::Amqp(self.id), amqp, NO_BINDINGS, &format!("allow its user to read topic {AMQP_TOPIC}")),
            (Part::Configs(self.id), configs, NO_CONFIGS, "allow its user describe-configs on the cluster"),
        ];

        for (part, read, missing, remedy) in parts {
            let value = match read {
                Ok(value) if value.as_ref().is_none_or(|value| value.len() <= PART_BYTES_MAX) => value,
                Ok(_) => {
                    problems.push(format!("{missing}: they have more than {} MiB", PART_BYTES_MAX >> 20));
                    None
                }
                Err(Unreadable::Failed(reason)) => {
                    problems.push(format!("{missing}: {reason}"));
                    continue;
                }
                Err(Unreadable::Denied(reason)) => {
                    let message = format!("{missing}, because the source refuses: {reason}");
                    differences.add_general(Difference::loss(STANDBY_DENIED, message, remedy));
                    None
                }
                Err(Unreadable::TooOld) => {
                    let remedy = "run at the source: tidelog cluster upgrade";
                    differences.add_general(Difference::change("logins", missing, remedy));
                    None
                }
            };
            if let Err(reason) = self.image.put(part, value.as_deref()).await {
                problems.push(format!("{missing}: {reason}"));
            }
        }
        self.users = self.logins.iter().flat_map(|(logins, _)| logins.users.keys().cloned()).collect();
        differences
    }

    /// Reads the source's logins. Returns `None` if they must not be stored, because any client here could read them.
    async fn read_logins(
        &mut self,
        run: &Run,
        native: &Native,
        differences: &mut Differences,
    ) -> Result<Option<Bytes>, Unreadable> {
        let known = self.logins.take();
        let exported = match native.logins(known.as_ref().map(|(logins, _)| logins.version)).await {
            Err(Unreadable::Failed(reason)) => {
                self.logins = known;
                return Err(Unreadable::Failed(reason));
            }
            exported => exported?,
        };
        let new = exported.logins.map(|bytes| Some((Security::decode_logins(bytes.clone())?, bytes)));
        let (logins, bytes) = new.unwrap_or(known).ok_or(Unreadable::Failed(ReadFailure::MalformedLogins))?;

        let state = run.changes.state();
        let own = state.security();
        let is_safe = logins.users.is_empty() || own.brokers_authenticate;
        if !is_safe {
            let message = format!("{NO_LOGINS}, because any client of this cluster could read them");
            differences.add_general(Difference::change("logins", message, "run: tidelog cluster require-login"));
        } else {
            compare_logins(own, &logins, &kept_users(&run.changes.definition, None), differences);
        }
        let stored = is_safe.then(|| bytes.clone());
        self.logins = is_safe.then_some((logins, bytes));
        Ok(stored)
    }

    /// Reads the new records of `__amqp`, and returns the topology to store. Notes the queues that they remove.
    async fn read_amqp(&mut self, run: &Run, native: &Native) -> Result<Option<Bytes>, Unreadable> {
        let topology = &run.amqp_topology;
        let mut amqp = self.amqp.take().unwrap_or_default();
        let mut records = native.amqp_records(amqp.next_offset).await?;
        if records.is_whole {
            amqp = Amqp::default();
        }
        if amqp.next_offset != records.end || records.is_whole {
            // `written` ignores tombstones, so its difference from `latest` is what the new records remove.
            let mut written = amqp.latest.clone();
            while let Some(record) = records.next().await? {
                let key = record.key.unwrap_or_default();
                amqp.latest.apply(record.offset, &key, record.value.as_deref());
                if record.value.is_some() {
                    written.apply(record.offset, &key, record.value.as_deref());
                }
            }
            amqp.next_offset = records.end;
            amqp.saved = topology.save(&amqp.latest);
            amqp.queues = topology.stored_queues(&amqp.latest);
            self.deletions.note_removed(&own_topics(&topology.stored_queues(&written)) - &own_topics(&amqp.queues));
        }
        Ok(Some(self.amqp.insert(amqp).saved.clone()))
    }

    /// Reports the AMQP queues that the mirror's patterns leave out, and the topics that only this cluster has.
    pub(super) fn compare_topics(&self, run: &Run, layout: &Layout, differences: &mut Differences) {
        let is_left_out = |name: &&str| !run.selection.has_topic(name) || !run.selection.has_queue(name);
        let state = run.changes.state();
        let is_resting =
            |name: &&str| GroupId::new(*name).is_ok_and(|name| state.mirrors().resting_queue(&name).is_some());
        let names = self.amqp.iter().flat_map(|amqp| &amqp.queues).map(|queue| queue.name.as_str());
        let left_out: BTreeSet<_> = names.filter(|name| is_left_out(name) && !is_resting(name)).collect();
        if !left_out.is_empty() {
            let message =
                format!("these AMQP queues are not copied, so their bindings will be missing: {}", some_of(&left_out));
            let remedy = format!("to copy them, run: tidelog mirror alter {} --topics PATTERN", run.changes.name);
            differences.add_general(Difference::loss("amqp-queues", message, remedy));
        }

        let copies = run.topics_in(&state, MirrorPhase::Copying);
        let orphans: BTreeSet<_> =
            copies.iter().filter(|copy| !copy.follows(layout)).map(|copy| copy.topic.id).collect();
        let deleted =
            state.mirrors().resting_queues().filter(|it| orphans.contains(&it.topic_id) && may_have_bindings(it));
        let deleted: BTreeSet<_> = deleted.map(|queue| queue.name.as_str()).collect();
        if !deleted.is_empty() {
            let message = format!(
                "the source no longer has these AMQP queues, so their messages stay in native queues: {}",
                some_of(&deleted)
            );
            differences.add_general(Difference::change(
                "amqp-queues",
                message,
                "save those that count, and delete the topics",
            ));
        }

        let with_queues: BTreeSet<_> = state.queues().map(|queue| queue.topic_id).collect();
        let own = other_topics(&state, &run.changes.name);
        let (mut of_queues, mut plain): (Vec<_>, Vec<_>) = own.partition(|topic| with_queues.contains(&topic.id));
        // A queue repeats its jobs also if the source has a new topic of that name.
        of_queues.retain(|topic| layout.topic_id(&topic.name).is_err() || run.selection.has_topic(topic.name.as_str()));
        plain.retain(|topic| layout.topic_id(&topic.name).is_err());
        let remedy = "delete those that it has deleted";
        if !of_queues.is_empty() {
            // After a failback, these may be the frozen originals of queues that the source has finished and deleted.
            let names = some_of(&of_queues.iter().map(|topic| topic.name.as_str()).collect());
            let message = format!("this cluster keeps topics of its own, whose queues may repeat jobs: {names}");
            differences.add_general(Difference::loss("own-queues", message, remedy));
        }
        if !plain.is_empty() {
            let names = some_of(&plain.iter().map(|topic| topic.name.as_str()).collect());
            let message = format!("this cluster keeps topics that the source lacks: {names}");
            differences.add_general(Difference::change("own-topics", message, remedy));
        }
    }
}

/// Reports a source that hides topics, groups or queues from the mirror's user. A listing leaves those out without an
/// error, so this asks for one by name.
pub(super) async fn check_all_is_shown(
    source: &mut Source,
    layout: &Layout,
    differences: &mut Differences,
) -> Result<(), SourceError> {
    let Some(address) = layout.brokers.values().next() else { return Ok(()) };
    let topic = TopicName::new(ANY_NAME).expect("the name is valid");
    let answer = source.layout(Some(std::slice::from_ref(&topic))).await?.topic_id(&topic);
    let shows_topics = answer.err().is_none_or(|error| error.is_topic_gone());
    let shows_groups = source.shows_group(address, ANY_NAME).await?;

    for (is_shown, things, rule) in
        [(shows_topics, "topics", "read on 'topic:*'"), (shows_groups, "groups and queues", "describe on 'group:*'")]
    {
        if !is_shown {
            let message = format!("{things} may be missing, because the source's user may not describe all of them");
            differences.add_general(Difference::loss(STANDBY_DENIED, message, format!("allow its user {rule}")));
        }
    }
    Ok(())
}

async fn read_configs(run: &Run, native: &Native, differences: &mut Differences) -> Result<Option<Bytes>, Unreadable> {
    let configs = ClusterConfigs { configs: native.cluster_configs().await? };
    if let Err(reason) = configs.changes(&run.changes) {
        let remedy = "set them with: tidelog cluster config set";
        differences.add_general(Difference::change("cluster-configs", format!("{NO_CONFIGS}: {reason}"), remedy));
    }
    Ok(Some(configs.encode_to_vec().into()))
}

/// Reports the users and tokens that can log in on only one side after a promotion.
fn compare_logins(own: &Security, source: &Security, kept: &BTreeSet<Name>, differences: &mut Differences) {
    let mut differs =
        |message: String, remedy: &str| differences.add_general(Difference::change("logins", message, remedy));
    if source.mode == AccessMode::Login && own.mode != AccessMode::Login {
        differs("this cluster serves clients without a login".to_owned(), "run: tidelog cluster require-login");
    } else if source.mode != AccessMode::Login && own.mode == AccessMode::Login {
        differs("this cluster requires logins, and the source does not".to_owned(), "give each client a login");
    }
    if source.users.is_empty() {
        return;
    }

    let surplus = own.surplus(source, kept);
    if !surplus.users.is_empty() {
        let names = some_of(&surplus.users.keys().map(Name::as_str).collect());
        differs(
            format!("the promotion disables the users that the source lacks: {names}"),
            "to keep one, create it there",
        );
    }

    let is_gone =
        |name: &&Name| **name != admin() && own.enabled_user(name).is_some() && source.enabled_user(name).is_none();
    for owner in kept.iter().filter(is_gone) {
        let message =
            format!("user {owner} stays, as it owns the mirror, although the source lacks or has disabled it");
        differs(message, "if that user has left, let another admin run: tidelog mirror alter");
    }

    let unknown = source.tokens.iter().filter(|(id, token)| kept.contains(&token.user) && !own.tokens.contains_key(id));
    let holders: BTreeSet<_> = unknown.map(|(_, token)| token.user.as_str()).collect();
    if !holders.is_empty() {
        let message =
            format!("the source's tokens of {} will not work, as this cluster keeps its admins", some_of(&holders));
        differs(message, "give applications users of their own");
    }
}

fn own_topics(queues: &[StoredQueue]) -> BTreeSet<TopicId> {
    queues.iter().flat_map(|queue| queue.own_topics.iter().copied()).collect()
}
