//! The permissions and quotas of a connection's user.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidelog_broker::access::Access;
use tidelog_broker::access::changes::Outcome;
use tidelog_broker::access::gate::{Authenticated, Gate};
use tidelog_broker::access::permission::{NamedTopic, Permission};
use tidelog_broker::access::permit::Permit;
use tidelog_broker::access::quota::{self, Rate};
use tidelog_broker::connections::origin::Origin;
use tidelog_proto::api::TopicSelector;
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::TopicName;
use tidelog_proto::security::{Effect, Name, Operation, Resource};
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::topology::entry::{Declared, Entry};
use crate::topology::names;
use crate::wire::fault::{Code, Fault, Result};

/// How often an anonymous connection counts as a call, so that operators see it before they require logins.
const ANONYMOUS_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Rights {
    pub(crate) gate: Arc<Gate>,
    pub(crate) origin: Arc<Origin>,
    /// `None` for an anonymous client.
    pub(crate) user: Option<Name>,
    /// The name that the client has given at its login.
    pub(crate) login: String,
    /// The credentials, and how often they were replaced.
    caller: Mutex<(Authenticated, u64)>,
    replaced: Notify,
}

impl Rights {
    pub(crate) fn new(gate: Arc<Gate>, origin: Arc<Origin>, login: String, caller: Authenticated) -> Self {
        let user = caller.identity.user().cloned();
        Self { gate, origin, user, login, caller: Mutex::new((caller, 0)), replaced: Notify::new() }
    }

    pub(crate) fn access(&self, method: &'static str) -> Access {
        Access::new(&self.gate, self.caller.lock().0.clone(), Some(self.origin.address), method)
    }

    /// Authorizes an operation on a queue, also by the rules of its usual name.
    pub(crate) fn on_queue<P: Permission<Target = GroupId>>(
        &self,
        access: &Access,
        queue: &Entry,
    ) -> Result<Permit<P>> {
        let usual = self.deciding_name(queue, P::OPERATION, |name| Resource::Group(name.as_str()));
        on_queue::<P>(access, &usual.unwrap_or_else(|| queue.native()))
    }

    /// Checks whether a list may show a queue. Records nothing.
    pub(crate) fn sees_queue(&self, access: &Access, queue: &Entry) -> bool {
        let usual = self.deciding_name(queue, Operation::Describe, |name| Resource::Group(name.as_str()));
        let is_in_host = queue.exclusive || queue.creates_topic;
        let access = if is_in_host { &access.in_virtual_host(&queue.virtual_host) } else { access };
        access.sees_group(usual.unwrap_or_else(|| queue.native()).as_str())
    }

    /// Authorizes an operation on the topic of a queue, also by the rules of its usual name.
    pub(crate) fn on_topic<P: Permission<Target = NamedTopic>>(
        &self,
        access: &Access,
        queue: &Entry,
        topic: &TopicName,
    ) -> Result<Permit<P>> {
        on_topic::<P>(access, self.deciding_topic(queue, topic, P::OPERATION).as_ref().unwrap_or(topic))
    }

    /// Returns the name whose rules decide instead of those of a queue's topic, if any.
    pub(crate) fn deciding_topic(&self, queue: &Entry, topic: &TopicName, operation: Operation) -> Option<TopicName> {
        self.deciding_name(queue, operation, |name| Resource::Topic(name.as_str()))
            .filter(|_| topic.as_str() == queue.native_name)
    }

    /// Returns the usual name of a successor, if a rule allows that and none applies to its spare name.
    fn deciding_name(
        &self,
        queue: &Entry,
        operation: Operation,
        resource: fn(&TopicName) -> Resource<'_>,
    ) -> Option<TopicName> {
        let usual = queue.usual_name().filter(|_| queue.is_successor)?;
        let (_, security) = self.gate.settings();
        let effect = |name: &TopicName| self.caller.lock().0.identity.effect(&security, operation, resource(name));
        let decides = effect(&usual)? == Effect::Allow && effect(&queue.native()).is_none();
        decides.then_some(usual)
    }

    /// Returns a number that rises whenever a permission may have changed.
    pub(crate) fn version(&self) -> u64 {
        let rules = self.gate.security().borrow().version;
        rules + self.caller.lock().1
    }

    pub(crate) fn rules_changed(&self) -> BoxFuture<'static, ()> {
        let mut rules = self.gate.security().clone();
        rules.mark_unchanged();
        Box::pin(async move {
            if rules.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        })
    }

    pub(crate) fn replace(&self, credentials: Authenticated) {
        let mut caller = self.caller.lock();
        *caller = (credentials, caller.1 + 1);
        self.replaced.notify_one();
    }

    /// Waits until the credentials have expired or are revoked.
    pub(crate) async fn ended(&self) -> Fault {
        let why = if self.user.is_some() { "the credentials are no longer valid" } else { "logins are required now" };
        loop {
            tokio::select! {
                biased;
                () = self.replaced.notified() => {}
                () = sleep(ANONYMOUS_INTERVAL), if self.user.is_none() => self.gate.note_anonymous(&self.origin),
                _ = self.access("connection.open").until(Access::authenticated) => break,
            }
        }
        Code::ConnectionForced.because(&why)
    }

    /// Waits until the quota allows a part of `amount`, and returns that part.
    pub(crate) async fn spend(&self, rate: Rate, amount: usize) -> usize {
        let Some(user) = &self.user else { return amount };
        loop {
            let (taken, wait) = quota::take(&self.gate, user, rate, amount);
            let Some(wait) = wait else { return taken };
            Box::pin(wait.pass()).await;
            // A request that has to wait takes nothing.
            if rate != Rate::Requests {
                return taken;
            }
        }
    }
}

/// Records in the audit log how the changes of a call have ended.
pub(crate) fn conclude(access: &Access, fault: Option<&Fault>) {
    let outcome = fault.map_or(Outcome::Done, |it| if it.code.is_soft() { Outcome::Failed } else { Outcome::Unknown });
    access.conclude(outcome, format_args!("{}", fault.map_or("", |it| &it.text)));
}

/// Returns the access to an exchange, or to a queue that is open.
pub(crate) fn access_to(access: &Access, entry: &Declared) -> Access {
    if entry.belongs_to_host() { access.in_virtual_host(&entry.virtual_host) } else { access.clone() }
}

/// Authorizes an operation on a topic, or on the exchange with its name.
pub(crate) fn on_topic<P: Permission<Target = NamedTopic>>(access: &Access, name: &TopicName) -> Result<Permit<P>> {
    Ok(access.topic(&TopicSelector::Name(name.clone()), None)?)
}

pub(crate) fn on_queue<P: Permission<Target = GroupId>>(access: &Access, name: &TopicName) -> Result<Permit<P>> {
    Ok(access.permit(names::group(name))?)
}
