//! The owner of a queue: the user with whose permissions the queue reads its topic and writes dead letters.
//!
//! While the owner lacks them, the queue is *suspended*: it keeps its dead records, and writes none to the dead-letter
//! topic. Deliveries continue, because each member has permissions of its own.
//!
//! A queue whose topics exist only for it, as those of AMQP do, moves no record out of its own storage, and is never
//! suspended.

use std::collections::BTreeSet;

use tidelog_log::LogIdentity;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{PartitionId, TopicName};
use tidelog_proto::queue::DLQ_SUFFIX;
use tidelog_proto::security::{AccessMode, Effect, Grantee, Name, Operation, Resource, virtual_host_group};
use tidelog_raft::ReplicatedLog as _;
use tidelog_raft::metadata::security::{Roles, Security};
use tidelog_raft::metadata::{MetadataState, Queue, QueueOwner, Schedule};

use crate::access::Access;
use crate::access::gate::Requirement;
use crate::access::identity::{Credential, Identity};
use crate::access::permission::{AlterSecurity, WriteTopic};
use crate::finding::{AlertRule, Finding};
use crate::replicas::Node;

/// How many roles of a JWT a queue stores, which bounds the size of the metadata.
const JWT_ROLES_MAX: usize = 8;

/// The topics that a queue or a schedule uses for its owner.
pub(super) struct Topics {
    read: Option<TopicName>,
    written: Option<TopicName>,
}

/// Returns why a queue is suspended, if it is.
pub(crate) fn suspension(node: &Node, state: &MetadataState, queue: &Queue) -> Option<String> {
    (state.security().mode == AccessMode::Login).then(|| lacking(node, state, queue))?
}

/// Returns what the owner of a queue lacks, whatever the access mode.
pub fn lacking(node: &Node, state: &MetadataState, queue: &Queue) -> Option<String> {
    let owner = queue.owner.as_ref()?;
    let reason = Topics::of(state, queue)?.lacking(state.security(), owner, None)?;
    let is_self_contained = node.queue_manager().is_some_and(|manager| manager.is_self_contained(queue));
    (!is_self_contained).then_some(reason)
}

/// Checks whether a queue may write dead letters now. A broker whose metadata may be outdated cannot tell.
pub(super) fn may_write(node: &Node, name: &GroupId) -> bool {
    let (gate, state) = (&node.plane.gate, node.metadata.state().borrow().clone());
    let is_known = gate.is_current() || gate.requirement() != Requirement::Login;
    is_known && state.queue(name).is_some_and(|queue| suspension(node, &state, queue).is_none())
}

/// Returns the caller as the owner of a schedule that writes to a topic; `None` without a login.
pub fn of_schedule(state: &MetadataState, access: &Access, topic: &TopicName) -> Option<QueueOwner> {
    Topics { read: None, written: Some(topic.clone()) }.caller(state.security(), access.identity())
}

/// Returns the caller as the owner of a mirror; `None` without a login.
pub fn of_caller(state: &MetadataState, access: &Access) -> Option<QueueOwner> {
    Topics { read: None, written: None }.caller(state.security(), access.identity())
}

/// Checks that the broker may do something for an owner. The error says why not.
pub fn check(
    state: &MetadataState,
    owner: Option<&QueueOwner>,
    operation: Operation,
    resource: Resource<'_>,
) -> Result<(), String> {
    let owner = owner.filter(|_| state.security().mode == AccessMode::Login);
    let needs = std::iter::once((operation, resource));
    owner.and_then(|owner| first_lacking(state.security(), owner, None, needs)).map_or(Ok(()), Err)
}

/// Returns why a schedule may not write to its topic, if that is so.
pub fn schedule_suspension(state: &MetadataState, schedule: &Schedule, topic: &TopicName) -> Option<String> {
    barred_from(state, schedule.owner.as_ref(), topic, None)
}

/// Returns why the broker may not write to a topic for an owner, if that is so. If the topic belongs to a virtual host
/// of AMQP, the rules of that apply too.
pub fn barred_from(
    state: &MetadataState,
    owner: Option<&QueueOwner>,
    topic: &TopicName,
    virtual_host: Option<&str>,
) -> Option<String> {
    let owner = owner.filter(|_| state.security().mode == AccessMode::Login)?;
    Topics { read: None, written: Some(topic.clone()) }.lacking(state.security(), owner, virtual_host)
}

/// Returns a finding for each suspended queue whose first partition this broker leads.
pub fn findings(node: &Node) -> Vec<Finding> {
    let state = node.metadata.state().borrow().clone();
    let finding = |queue: &Queue| {
        let name = &queue.name;
        let reason = suspension(node, &state, queue)?;
        let first = LogIdentity { topic_id: queue.topic_id, partition: PartitionId::new(0) };
        node.partitions().get(&first).filter(|open| open.group.leadership().borrow().is_serving)?;
        let message = format!(
            "queue {name} is suspended, and writes no dead letters: {reason}; restore the permission, delete the \
             queue, or run: tidelog queue alter {name} --owner USER (all readers of the dead-letter topic then get \
             the withheld records)"
        );
        Some(Finding { rule: AlertRule::QueueSuspended, group: Some(name.to_string()), message })
    };
    state.queues().filter_map(|queue| finding(queue)).collect()
}

impl Topics {
    pub(super) const fn new(read: TopicName, written: Option<TopicName>) -> Self {
        Self { read: Some(read), written }
    }

    fn of(state: &MetadataState, queue: &Queue) -> Option<Self> {
        let name = |topic_id| state.topic(topic_id).map(|topic| topic.name.clone());
        Some(Self { read: Some(name(queue.topic_id)?), written: queue.dead_letter_topic.and_then(name) })
    }

    /// Returns the topics that the queue has after a request; `None` if the request names no topic that exists.
    pub(super) fn after(
        state: &MetadataState,
        name: &GroupId,
        source: &TopicSelector,
        request: &v1::PutQueueRequest,
    ) -> Option<Self> {
        if let Some(queue) = state.queue(name) {
            return Self::of(state, queue);
        }
        let dead_letters = request.dead_letter_topic.clone().unwrap_or_else(|| format!("{name}{DLQ_SUFFIX}"));
        Some(Self { read: Some(state.select(source)?.name.clone()), written: TopicName::new(dead_letters).ok() })
    }

    /// Returns the owner that a request sets: the one that it names, or else the caller if the queue is new.
    pub(super) fn owner(
        &self,
        state: &MetadataState,
        access: &Access,
        named: Option<&str>,
        is_new: bool,
    ) -> Result<Option<QueueOwner>, v1::Error> {
        let caller = self.caller(state.security(), access.identity());
        let Some(named) = named else {
            return Ok(caller.filter(|_| is_new));
        };
        let user = Name::new(named).map_err(|error| invalid(error.to_string()))?;
        let caller = caller.filter(|caller| caller.user == user);
        let stored = QueueOwner { user, jwt_subject: None, is_linked: false, jwt_roles: [].into(), is_deleted: false };
        Ok(caller.or(Some(stored)))
    }

    /// Authorizes a new owner. A caller may take a queue that it could have created. Only a caller that could give
    /// itself another user's permissions may let a queue use them.
    pub(super) fn authorize(&self, security: &Security, access: &Access, owner: &QueueOwner) -> Result<(), v1::Error> {
        if access.identity().user() == Some(&owner.user) {
            if let Some(topic) = &self.written {
                access.topic::<WriteTopic>(&TopicSelector::Name(topic.clone()), None)?;
            }
            return Ok(());
        }
        access.permit::<AlterSecurity>(())?;
        // The metadata rejects an unknown user.
        let is_checked = security.mode == AccessMode::Login && security.users.contains_key(&owner.user);
        let lacking = self.lacking(security, owner, None).filter(|_| is_checked);
        lacking.map_or(Ok(()), |reason| Err(invalid(format!("the queue would be suspended: {reason}"))))
    }

    fn caller(&self, security: &Security, identity: &Identity) -> Option<QueueOwner> {
        let Identity::User { name, roles, credential } = identity else { return None };
        let mut jwt_roles = BTreeSet::new();
        if let Roles::Further(further) = roles {
            let deciding = self.needs().filter_map(|(operation, topic)| security.decide(name, roles, operation, topic));
            let deciding: Vec<Grantee> = deciding.map(|decision| decision.grantee).collect();
            let mut known: Vec<&Name> = further.iter().filter(|role| security.role(role).is_some()).collect();
            known.sort_by_key(|role| !deciding.contains(&Grantee::Role((*role).clone())));
            jwt_roles.extend(known.into_iter().take(JWT_ROLES_MAX).cloned());
        }
        let jwt_subject = if let Credential::Jwt { subject } = credential { Some(subject.clone()) } else { None };
        let is_linked = jwt_subject.is_some() && identity.unlinked_subject(security).is_none();
        Some(QueueOwner { user: name.clone(), jwt_subject, is_linked, jwt_roles, is_deleted: false })
    }

    fn needs(&self) -> impl Iterator<Item = (Operation, Resource<'_>)> {
        let write = self.written.iter().map(|topic| (Operation::Write, Resource::Topic(topic.as_str())));
        self.read.iter().map(|topic| (Operation::Read, Resource::Topic(topic.as_str()))).chain(write)
    }

    fn lacking(&self, security: &Security, owner: &QueueOwner, virtual_host: Option<&str>) -> Option<String> {
        first_lacking(security, owner, virtual_host, self.needs())
    }
}

fn first_lacking<'a>(
    security: &Security,
    owner: &QueueOwner,
    virtual_host: Option<&str>,
    mut needs: impl Iterator<Item = (Operation, Resource<'a>)>,
) -> Option<String> {
    let linked = owner.jwt_subject.as_deref().and_then(|subject| security.user_of_jwt(subject));
    // A stored user remains the owner when its link ends, but the roles were those of the subject.
    let (user, roles) = if owner.is_linked && linked != Some(&owner.user) {
        (&owner.user, Roles::Own)
    } else {
        (linked.unwrap_or(&owner.user), Roles::Further(owner.jwt_roles.clone()))
    };
    let problem = match security.users.get(user) {
        _ if owner.is_deleted => "was deleted".to_owned(),
        Some(_) if owner.jwt_subject.is_some() && !owner.is_linked && linked.is_none() => {
            "is a JWT subject that is not linked to the user with its name".to_owned()
        }
        Some(stored) if !stored.enabled => "is disabled".to_owned(),
        _ => {
            let host = virtual_host.map(virtual_host_group);
            let effect = |operation, topic| {
                let resources = [topic].into_iter().chain(host.as_deref().map(Resource::Group));
                // A rule that denies sorts first.
                resources.filter_map(|it| Some(security.decide(user, &roles, operation, it)?.rule.effect)).min()
            };
            let (operation, topic) = needs.find(|need| effect(need.0, need.1) != Some(Effect::Allow))?;
            format!("is not authorized to {operation} {topic}")
        }
    };
    Some(format!("its owner {user} {problem}"))
}

fn invalid(message: String) -> v1::Error {
    v1::Error { field: Some("owner".to_owned()), ..v1::Error::new(ErrorCode::InvalidRequest, message) }
}
