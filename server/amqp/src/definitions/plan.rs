//! Rehearses an import on a copy of the topology, and so finds what will not work before anything changes.

mod hazards;
mod order;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use prost::Message as _;
use serde_json::{Value as Json, json};
use tidelog_raft::metadata::MetadataLimit;

use super::fields::{Fields, missing};
use super::file::File;
use super::objects::{Binding, json_of, read_declaration, read_policy, read_selector, read_virtual_host};
use super::request::Request;
use crate::topology::arguments::Options;
use crate::topology::entry::{Declared, Entry, Id, Kind, Limit, key_of, new_id};
use crate::topology::policy::Policy;
use crate::topology::policy::settings::is_tuning;
use crate::topology::routing::check_binding;
use crate::topology::{Topology, names};
use crate::wire::fault::{Result, ensure, fault};

/// Fields that only describe an object.
const DESCRIPTIONS: [&str; 5] = ["description", "tags", "tracing", "properties_key", "user_who_performed_action"];

/// The global parameters that every installation has.
const USUAL_PARAMETERS: [&str; 4] =
    ["cluster_name", "cluster_tags", "internal_cluster_id", "imported_definition_hash_value"];

/// Leaves room in the frame for the path of the call.
const BODY_BYTES_MAX: usize = Request::FRAME_MAX - 1024;

/// What a cluster has beside its AMQP topology.
#[derive(Debug, Default)]
pub struct NativeState {
    pub topics: BTreeSet<String>,
    pub compacted_topics: BTreeSet<String>,
    pub queues: BTreeSet<String>,
    pub groups: BTreeSet<String>,
    /// Whether the native queues that the file names come from a restore. Only then do its policies apply to them.
    pub is_restored: bool,
    /// Whether a mirror has promoted topics. Messages may wait for the bindings of their queues.
    pub has_promoted_topics: bool,
    pub resting_queues: BTreeSet<String>,
    /// Whether the import also releases the messages that wait for promoted queues which the file does not bind.
    pub skips_unbound: bool,
    /// Whether the file takes the place of another one whose import is incomplete.
    pub replaces_incomplete: bool,
}

/// What an import does.
#[derive(Debug, Default)]
pub struct Plan {
    /// The calls that import all that is supported, in their order.
    pub steps: Vec<Step>,
    pub findings: Vec<Finding>,
    /// Why the steps must not run: they could lose messages.
    pub obstacles: Vec<String>,
    /// The number of objects that the cluster has already.
    pub unchanged: u64,
}

#[derive(Debug)]
pub struct Step {
    /// The place in the file, such as `queues[0]`.
    pub place: String,
    /// The kind of the object, in the plural.
    pub kind: &'static str,
    /// The objects that the step creates or changes.
    pub count: u64,
    pub request: Request,
    /// What the step creates, or the target of its binding.
    subject: Option<Id>,
    /// The fingerprint of the import, if the step lies within its hold.
    import: Option<String>,
}

impl Step {
    /// Returns the request as the import sends it: the broker refuses it once another import has ended the hold.
    pub fn guarded_request(&self) -> Request {
        let mut request = self.request.clone();
        if let Some(fingerprint) = &self.import {
            request.target = format!("{}?import={fingerprint}", request.target);
        }
        request
    }
}

#[derive(Debug)]
pub struct Finding {
    pub place: String,
    /// Whether the steps leave something out that programs may depend on. Otherwise the finding is a note.
    pub is_unsupported: bool,
    pub text: String,
}

struct Planner<'a> {
    topology: Topology,
    native: &'a NativeState,
    /// The virtual host of the objects that name none.
    default_host: Option<String>,
    /// How the file first spells each virtual host.
    spellings: BTreeMap<String, String>,
    /// The policies of the file so far.
    policies: BTreeSet<Id>,
    /// Those that are new or changed, by virtual host.
    changed_policies: BTreeMap<String, Vec<Entry>>,
    /// The places of the policies whose unsupported keys can be left out without dropping more messages.
    intact_policies: BTreeSet<String>,
    /// The steps that put restored queues under the policies, once those are imported.
    last_steps: Vec<Step>,
    /// The native queues that the steps create.
    new_queues: BTreeSet<String>,
    /// The place of the current object.
    place: String,
    plan: Plan,
}

impl Plan {
    pub(crate) fn of(file: &File, default_host: Option<&str>, topology: Topology, native: &NativeState) -> Self {
        let mut planner = Planner {
            topology,
            native,
            default_host: default_host.map(str::to_owned).or_else(|| file.original_vhost_name.clone()),
            spellings: BTreeMap::new(),
            policies: BTreeSet::new(),
            changed_policies: BTreeMap::new(),
            intact_policies: BTreeSet::new(),
            last_steps: Vec::new(),
            new_queues: BTreeSet::new(),
            place: String::new(),
            plan: Self::default(),
        };

        let before = planner.options();
        if let Some(name) = planner.default_host.clone().filter(|_| file.original_vhost_name.is_some()) {
            planner.check(
                "metadata".into(),
                &json!({ "name": name, "metadata": file.metadata }),
                Planner::virtual_host,
            );
        }
        planner.check_all("vhosts", &file.vhosts, Planner::virtual_host);
        planner.check_all("exchanges", &file.exchanges, Planner::exchange);
        planner.check_all("queues", &file.queues, Planner::queue);
        planner.check_all("bindings", &file.bindings, Planner::binding);
        planner.check_policies(file);

        planner.order_steps(&before, &file.fingerprint());
        planner.check_skipped(file);
        planner.check_ties(file);
        planner.check_lengths(&before);
        planner.check_effects();
        planner.check_rest(file);
        planner.plan
    }
}

impl Planner<'_> {
    fn check_all(&mut self, list: &str, objects: &[Json], read: fn(&mut Self, &mut Fields) -> Result<()>) {
        for (index, object) in objects.iter().enumerate() {
            self.check(format!("{list}[{index}]"), object, read);
        }
    }

    fn check(&mut self, place: String, object: &Json, read: fn(&mut Self, &mut Fields) -> Result<()>) {
        self.place = place;
        let Some(mut fields) = Fields::of(object.clone()) else { return self.refuse("this is not an object") };
        if let Err(fault) = read(self, &mut fields) {
            return self.refuse(fault.reason());
        }
        for name in unknown_fields(&fields) {
            self.refuse(format!("the field '{name}' is not supported"));
        }
    }

    fn virtual_host(&mut self, fields: &mut Fields) -> Result<()> {
        let name = fields.required_name("name")?;
        self.check_spelling(&name)?;
        let host = read_virtual_host(&name, fields)?;
        let current = self.topology.virtual_host(&name);
        let keeps_type = host.arguments.is_empty() || host.is_quorum() == current.is_some_and(|it| it.is_quorum());
        let is_in_use = self.topology.hosts().chain([""]).any(|other| other == names::host(&name));
        if keeps_type && (current.is_some() || is_in_use) {
            self.plan.unchanged += 1;
            return Ok(());
        }
        self.add(host.named_id(), &host, Request::put(&host))
    }

    fn exchange(&mut self, fields: &mut Fields) -> Result<()> {
        let exchange = read_declaration(Entry { durable: true, ..self.named(Kind::Exchange, fields)? }, fields)?;
        if exchange.name.is_empty() || names::built_in(&exchange.name).is_some() || self.exists(&exchange)? {
            self.plan.unchanged += 1;
        } else if exchange.name.starts_with("amq.rabbitmq.") {
            self.note(format!("{exchange} belongs to RabbitMQ, and is left out"));
        } else {
            Self::check_new(&exchange)?;
            self.add(new_id(), &exchange, Request::put(&exchange))?;
        }
        Ok(())
    }

    fn queue(&mut self, fields: &mut Fields) -> Result<()> {
        let mut queue = read_declaration(Entry { durable: true, ..self.named(Kind::Queue, fields)? }, fields)?;
        if queue.name.starts_with(names::GENERATED) {
            self.note(format!("the temporary {queue} is left out, with its bindings"));
            return Ok(());
        }
        let native =
            self.current(&queue).map_or_else(|| self.with_copied_name(&queue).native(), |it| it.native.clone());
        if self.native.resting_queues.contains(native.as_str()) && self.plan.obstacles.is_empty() {
            self.plan.obstacles.push(format!("{queue} rests until its mirror is promoted; import the file afterwards"));
        }

        // An interrupted declaration may have created the topic already.
        queue.creates_topic = self.current(&queue).is_some_and(|it| it.creates_topic);
        if self.exists(&queue)? {
            let is_changed = self.entrust(&queue, 1)?;
            self.plan.unchanged += u64::from(!is_changed);
            return Ok(());
        }

        Self::check_new(&queue)?;
        let options = Options::of(&queue)?;
        self.choose_storage(&mut queue, &options)?;
        self.topology.choose_type(&mut queue);

        let id = new_id();
        self.add(id, &queue, Request::put(&queue))?;
        let (mark, created) = Kind::Created.on(id);
        self.assume(mark, created.as_ref());
        self.entrust(&queue, 0).map(drop)
    }

    /// Puts a restored queue under policies, by a step that counts as `count` queues. Returns whether it has.
    fn entrust(&mut self, wanted: &Entry, count: u64) -> Result<bool> {
        let Some(queue) = self.current(wanted).filter(|it| !it.takes_policies()) else { return Ok(false) };
        if !self.native.is_restored {
            let native = &queue.native;
            self.note(format!(
                "{queue} uses the existing topic or queue {native}, so no policy applies to it without --restored"
            ));
            return Ok(false);
        }
        self.last_steps.push(self.step(Kind::Queue, count, Request::entrust(&queue)));
        let (mark, governed) = Kind::Governed.on(queue.id);
        self.assume(mark, governed.as_ref());
        Ok(true)
    }

    fn binding(&mut self, fields: &mut Fields) -> Result<()> {
        let selector = read_selector(fields)?;
        let binding = Binding::read(self.host_of(fields)?, &selector, fields)?;
        let is_implied = binding.source.is_empty() && binding.key == binding.destination;
        if is_implied || binding.destination.starts_with(names::GENERATED) {
            return Ok(());
        }
        let kind = if binding.is_to_exchange { Kind::Exchange } else { Kind::Queue };
        let source = self.end(Kind::Exchange.named(&binding.virtual_host, &binding.source))?;
        let target = self.end(kind.named(&binding.virtual_host, &binding.destination))?;
        let entry = Entry { source: source.id, target: target.id, ..selector };
        check_binding(&source, &entry)?;
        if self.topology.get(entry.binding_id()).is_some() {
            self.plan.unchanged += 1;
            return Ok(());
        }
        self.add(entry.binding_id(), &entry, Request::bind_exactly(&binding, &entry))
    }

    /// Counts new native queues against the cluster's limit, and fails if they exceed it.
    fn reserve(&mut self, mut queues: Vec<String>) -> Result<()> {
        queues.retain(|name| !self.native.queues.contains(name) && !self.new_queues.contains(name));
        let limit = MetadataLimit::Queues;
        let count = self.native.queues.len() + self.new_queues.len() + queues.len();
        ensure!(
            limit.check(count).is_ok(),
            PreconditionFailed,
            "the cluster would exceed its limit of {} queues; one with a dead-letter exchange counts twice",
            limit.allowed()
        );
        self.new_queues.extend(queues);
        Ok(())
    }

    fn current(&self, wanted: &Entry) -> Option<Arc<Declared>> {
        self.topology.named(wanted.kind(), &wanted.virtual_host, &wanted.name).cloned()
    }

    /// Checks whether a declaration changes nothing, and fails if it conflicts with an earlier one.
    fn exists(&mut self, wanted: &Entry) -> Result<bool> {
        let Some(current) = self.current(wanted) else { return Ok(false) };
        ensure!(!current.exclusive, PreconditionFailed, "a connection has declared {wanted} as exclusive");
        let is_complete = match wanted.check_same(&current) {
            Ok(()) => wanted.kind() == Kind::Exchange || self.topology.mark(current.id, Kind::Created).is_some(),
            Err(_) if self.topology.is_replaceable(&current) => false,
            Err(fault) => return Err(fault),
        };
        // A declaration neither compares nor changes this argument.
        let timeout = "x-consumer-timeout";
        let differs = wanted.kind() == Kind::Queue && wanted.table().get(timeout) != current.table().get(timeout);
        ensure!(!(is_complete && differs), PreconditionFailed, "{wanted} exists with another '{timeout}'");
        if !is_complete {
            self.assume(current.id, None);
        } else if wanted.is_quorum() && !current.is_quorum() {
            self.note(format!("{wanted} exists as a classic queue, and gets no policy for quorum queues"));
        }
        Ok(is_complete)
    }

    fn check_new(entry: &Entry) -> Result<()> {
        ensure!(!entry.name.is_empty(), PreconditionFailed, "the name is empty");
        ensure!(!entry.name.starts_with("amq."), PreconditionFailed, "{entry} has the reserved prefix 'amq.'");
        entry.check_new()
    }

    /// Gives a new queue the spare name that it had before a mirror or a restore, as the broker will.
    fn with_copied_name(&self, queue: &Entry) -> Entry {
        let is_copied = |name: &str| {
            let exists = self.native.queues.contains(name) || self.native.resting_queues.contains(name);
            exists && self.topology.holder(Kind::Queue, name).is_none()
        };
        let spare = names::copied_spare(&queue.virtual_host, &queue.name, is_copied);
        Entry { native_name: spare.unwrap_or_default(), ..queue.clone() }
    }

    fn choose_storage(&mut self, queue: &mut Entry, options: &Options) -> Result<()> {
        *queue = self.with_copied_name(queue);
        let mut number = 0;
        while self.topology.holder(Kind::Queue, queue.native().as_str()).is_some() {
            number += 1;
            queue.native_name = names::spare(&queue.virtual_host, &queue.name, number);
        }

        let native = queue.native().to_string();
        let is_queue = self.native.queues.contains(&native);
        let is_free = is_queue || !self.native.groups.contains(&native);
        ensure!(is_free, PreconditionFailed, "the consumer group {native} has the name of {queue}");
        let is_compacted = self.native.compacted_topics.contains(&native);
        ensure!(!is_compacted, PreconditionFailed, "{queue} would lose messages in the compacted topic {native}");
        queue.creates_topic |= !is_queue && !self.native.topics.contains(&native);
        let alters = !options.configs().is_empty() || options.next_exchange.is_some();
        let ends = queue.auto_delete || options.expires_ms.is_some();
        let is_foreign = is_queue && !queue.creates_topic && !self.native.is_restored;
        ensure!(
            !(is_foreign && (alters || ends)),
            PreconditionFailed,
            "{queue} would change the existing native queue {native}; if a restore has created that, add --restored"
        );
        let letters = options.next_exchange.as_ref().map(|_| names::dead_letters(&queue.native()).to_string());
        self.reserve([native].into_iter().chain(letters).collect())
    }

    /// Returns an end of a binding.
    fn end(&mut self, wanted: Entry) -> Result<Arc<Declared>> {
        if let Some(kind) = names::built_in(&wanted.name).filter(|_| wanted.kind() == Kind::Exchange)
            && self.current(&wanted).is_none()
        {
            self.assume(new_id(), Some(&Entry { exchange_type: kind.to_owned(), ..wanted.clone() }));
        }
        let end = self.current(&wanted).filter(|it| !it.exclusive);
        let hint = match wanted.kind() {
            Kind::Exchange => "; rabbitmqctl leaves internal exchanges out, but the export of the web page has them",
            _ => "",
        };
        end.ok_or_else(|| fault!(PreconditionFailed, "{wanted} is missing or not supported{hint}"))
    }

    fn check_policies(&mut self, file: &File) {
        self.check_all("policies", &file.policies, |planner, fields| {
            let named = planner.named(Kind::Policy, fields)?;
            planner.policy(named, fields)
        });
        self.check_all("parameters", &file.parameters, Self::parameter);
        // All policies of a virtual host change in one step. Between two steps, a queue could get a mix of old and new
        // policies.
        for (virtual_host, policies) in std::mem::take(&mut self.changed_policies) {
            self.place = format!("the policies of vhost '{virtual_host}'");
            let request = Request::put_policies(&virtual_host, &policies);
            if request.body.len() > BODY_BYTES_MAX {
                self.plan.obstacles.push(format!("{} exceed {BODY_BYTES_MAX} bytes; split the file", self.place));
            }
            self.plan.steps.push(self.step(Kind::Policy, policies.len() as u64, request));
        }
    }

    fn parameter(&mut self, fields: &mut Fields) -> Result<()> {
        let named = Entry { is_operator: true, ..self.named(Kind::Policy, fields)? };
        let component = fields.required_name("component")?;
        let Entry { name, virtual_host, .. } = &named;
        ensure!(
            component == "operator_policy",
            PreconditionFailed,
            "{component} '{name}' in vhost '{virtual_host}' is not supported"
        );
        *fields = fields.object("value")?.ok_or_else(|| missing("value"))?;
        self.policy(named, fields)
    }

    fn policy(&mut self, named: Entry, fields: &mut Fields) -> Result<()> {
        let wanted = read_policy(named, fields)?;
        let policy = self.add_policy(wanted.clone())?;
        let keeps_guards = wanted.keys().filter(|key| is_guard(key)).all(|key| policy.table().get(key).is_some());
        // An unknown field may be a mistyped priority.
        if keeps_guards && unknown_fields(fields).next().is_none() {
            self.intact_policies.insert(self.place.clone());
        }
        Ok(())
    }

    /// Returns the part of a policy that the cluster has after the import.
    fn add_policy(&mut self, wanted: Entry) -> Result<Entry> {
        ensure!(!wanted.name.is_empty(), PreconditionFailed, "the name is empty");
        ensure!(self.policies.insert(wanted.named_id()), PreconditionFailed, "the file has {wanted} twice");
        let policy = self.supported_part(wanted)?;
        let id = policy.named_id();
        let current = self.topology.get(id).cloned();
        if let Some(current) = &current {
            if json_of(current) == json_of(&policy) {
                self.plan.unchanged += 1;
                return Ok(policy);
            }
            self.note(format!("{policy} exists with other settings, and is replaced"));
        }

        self.check_room(id, &policy)?;
        self.assume(id, Some(&policy));
        self.reserve_letters(&policy).inspect_err(|_| {
            self.assume(id, current.as_ref().map(|it| Entry { is_continued: false, ..Entry::clone(it) }).as_ref());
        })?;
        self.changed_policies.entry(policy.virtual_host.clone()).or_default().push(policy.clone());
        Ok(policy)
    }

    /// Returns a policy without the keys that are not supported, and reports each of them.
    fn supported_part(&mut self, wanted: Entry) -> Result<Entry> {
        wanted.check_size()?;
        let mut policy = Entry { arguments: Vec::new(), ..wanted.clone() };
        Policy::of(&policy)?;
        let mut settings: Vec<_> = wanted.table().collect();
        // The range of the length depends on the overflow.
        settings.sort_by_key(|(key, _)| *key != b"overflow");
        for (key, value) in settings {
            let mut definition = policy.table().without(&[]);
            definition.put(key, value);
            let extended = Entry { arguments: definition.bytes().to_vec(), ..policy.clone() };
            match Policy::of(&extended) {
                Ok(_) => policy = extended,
                Err(fault) => self.refuse(fault.reason()),
            }
        }
        let tuning: Vec<&str> = policy.keys().filter(|key| is_tuning(key)).collect();
        if !tuning.is_empty() {
            self.note(format!("{policy} tunes RabbitMQ's storage, which has no effect: {}", tuning.join(", ")));
        }
        Ok(policy)
    }

    /// Counts the dead-letter queues that a policy needs against the cluster's limit.
    fn reserve_letters(&mut self, policy: &Entry) -> Result<()> {
        let mut needed = Vec::new();
        for queue in self.topology.all(Kind::Queue).filter(|it| it.creates_topic && it.is_in(&policy.virtual_host)) {
            if queue.options().next_exchange.is_some() && !self.topology.has_letter_topic(queue) {
                let name = names::dead_letters(&queue.native).to_string();
                let is_free = !self.native.topics.contains(&name);
                ensure!(
                    is_free,
                    PreconditionFailed,
                    "the topic {name} was not created for the dead letters of {queue}"
                );
                needed.push(name);
            }
        }
        self.reserve(needed)
    }

    /// Reports the parts of a file that are no topology.
    fn check_rest(&mut self, file: &File) {
        self.place = "users".into();
        let named = file.users.iter().map(|it| &it["name"]).chain(file.permissions.iter().map(|it| &it["user"]));
        for user in named.filter_map(Json::as_str).collect::<BTreeSet<_>>() {
            self.note(format!("user '{user}' and its permissions are not imported; see: tidelog role create --help"));
        }
        self.check_all("topic_permissions", &file.topic_permissions, |_, fields| {
            let user = fields.required_name("user")?;
            Err(fault!(PreconditionFailed, "no rule can limit the routing keys of user '{user}'"))
        });
        self.check_all("global_parameters", &file.global_parameters, |_, fields| {
            let name = std::mem::take(fields).required_name("name")?;
            ensure!(
                USUAL_PARAMETERS.contains(&name.as_str()),
                PreconditionFailed,
                "the parameter '{name}' is not supported"
            );
            Ok(())
        });
        for (name, _) in file.others.iter().filter(|(_, it)| (it.is_array() || it.is_object()) && !is_blank(it)) {
            self.place.clone_from(name);
            self.refuse("this part of the file is not supported");
        }
    }

    fn named(&mut self, kind: Kind, fields: &mut Fields) -> Result<Entry> {
        Ok(kind.named(&self.host_of(fields)?, &fields.required_name("name")?))
    }

    fn host_of(&mut self, fields: &mut Fields) -> Result<String> {
        let name = fields.name("vhost")?.or_else(|| self.default_host.clone());
        let name =
            name.ok_or_else(|| fault!(PreconditionFailed, "the field 'vhost' is missing; set it with --vhost"))?;
        self.check_spelling(&name).map(|()| name)
    }

    fn check_spelling(&mut self, name: &str) -> Result<()> {
        ensure!((1..=255).contains(&name.len()), PreconditionFailed, "the name of a virtual host needs 1 to 255 bytes");
        let first = self.spellings.entry(names::host(name).to_owned()).or_insert_with(|| name.to_owned());
        ensure!(first == name, PreconditionFailed, "'{first}' and '{name}' would be the same virtual host; rename one");
        Ok(())
    }

    /// Adds a step, and its effect to the copy of the topology.
    fn add(&mut self, id: Id, entry: &Entry, request: Request) -> Result<()> {
        self.check_room(id, entry)?;
        let subject = Some(if entry.kind() == Kind::Binding { entry.target } else { id });
        self.plan.steps.push(Step { subject, ..self.step(entry.kind(), 1, request) });
        self.assume(id, Some(entry));
        Ok(())
    }

    fn step(&self, kind: Kind, count: u64, request: Request) -> Step {
        Step { place: self.place.clone(), kind: kind.limit().plural, count, request, subject: None, import: None }
    }

    fn check_room(&self, id: Id, entry: &Entry) -> Result<()> {
        let Limit { count, plural } = entry.kind().limit();
        let has_room = self.topology.get(id).is_some() || self.topology.count(entry.kind()) < count;
        ensure!(has_room, PreconditionFailed, "the cluster would exceed its limit of {count} {plural}");
        Ok(())
    }

    fn assume(&mut self, id: Id, entry: Option<&Entry>) {
        let offset = u64::MAX / 2 + self.plan.steps.len() as u64;
        self.topology.apply(offset, Some(key_of(id).as_bytes()), entry.map(Entry::encode_to_vec).as_deref());
    }

    fn refuse(&mut self, text: impl Into<String>) {
        self.plan.findings.push(Finding { place: self.place.clone(), is_unsupported: true, text: text.into() });
    }

    fn note(&mut self, text: String) {
        self.plan.findings.push(Finding { place: self.place.clone(), is_unsupported: false, text });
    }
}

/// Lists the fields that no reader has taken, except for descriptions and blank values.
fn unknown_fields(fields: &Fields) -> impl Iterator<Item = &String> {
    fields.0.iter().filter(|(name, it)| !DESCRIPTIONS.contains(&name.as_str()) && !is_blank(it)).map(|(name, _)| name)
}

/// Checks whether a value is null, false or empty, so that ignoring it changes nothing.
fn is_blank(value: &Json) -> bool {
    match value {
        Json::Null | Json::Bool(false) => true,
        Json::Array(items) => items.is_empty(),
        Json::Object(fields) => fields.is_empty(),
        _ => false,
    }
}

/// Checks whether a policy could drop more messages if this key were left out. `delivery-limit` counts, because a
/// policy with it does not apply to classic queues.
fn is_guard(key: &str) -> bool {
    key.starts_with("dead") || matches!(key, "alternate-exchange" | "overflow" | "delivery-limit")
}
