//! What a caller may do: the rules of its user, narrowed by its ticket, and its quotas.

pub(crate) mod login;
pub(crate) mod revocations;
pub(crate) mod ticket;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use tidelog_broker::access::Access;
use tidelog_broker::access::gate::{Authenticated, Gate, throttled};
use tidelog_broker::access::permission::{NamedTopic, Permission, ReadTopic, WriteTopic};
use tidelog_broker::access::permit::{Denied, Permit};
use tidelog_broker::access::quota::{self, Rate, Wait};
use tidelog_client::{Name, TopicName};
use tidelog_proto::api::TopicSelector;
use tidelog_proto::record_json::JsonRecord;
use tidelog_proto::security::{Operation, Resource};
use tokio::sync::OwnedSemaphorePermit;

use self::revocations::Revocations;
use self::ticket::Scope;
use crate::failure::{Failure, Result, ensure, failure};
use crate::selection::Selection;
use crate::shares::Shares;

/// A request that would wait longer for its quota is refused.
const QUOTA_WAIT_MAX: Duration = Duration::from_secs(2);

/// Evaluates the rules again for the permits of a call.
pub(crate) type Renew = Box<dyn FnMut(&Access) -> std::result::Result<(), Denied> + Send>;

pub(crate) struct Rights {
    gate: Arc<Gate>,
    caller: Authenticated,
    /// With a ticket, this has all rights of the issuer, so it must not leave this module.
    access: Access,
    pub(crate) ticket: Option<Scope>,
    revocations: Arc<Revocations>,
    /// With a ticket: one of the subject's open requests, and the admission of its connection.
    held: (Option<OwnedSemaphorePermit>, Option<Arc<()>>),
}

impl Rights {
    pub(crate) fn user(&self) -> Option<&Name> {
        self.caller.identity.user()
    }

    pub(crate) fn subject(&self) -> Option<&str> {
        self.ticket.as_ref().map(|scope| scope.subject.as_str())
    }

    /// Returns the issuer and the subject of the ticket, as one name.
    pub(crate) fn visitor(&self) -> Option<String> {
        self.subject().map(|subject| revocations::visitor(&self.caller.identity, subject))
    }

    /// Returns a name that no other user or visitor has.
    pub(crate) fn name(&self) -> String {
        self.visitor().unwrap_or_else(|| self.caller.identity.to_string())
    }

    pub(crate) fn check_unrevoked(&self) -> Result<()> {
        let is_revoked =
            self.ticket.as_ref().is_some_and(|scope| self.revocations.has(&self.name(), scope.revocable_from));
        ensure!(!is_revoked, 401, AuthenticationFailed, "the ticket is revoked");
        Ok(())
    }

    /// Returns the access of a caller without a ticket.
    pub(crate) fn full(&self) -> Result<&Access> {
        ensure!(self.ticket.is_none(), 403, ClusterAuthorizationFailed, "a ticket only reads and writes topics");
        Ok(&self.access)
    }

    pub(crate) fn read(
        &self,
        topic: &TopicName,
        selection: &Selection,
        has_presence: bool,
    ) -> Result<Permit<ReadTopic>> {
        self.check_ticket(Operation::Read, topic, &mut |scope| scope.check_read(topic, selection, has_presence))?;
        on_topic(&self.access, topic)
    }

    /// Authorizes a write. With a ticket, each record must also pass [`Rights::stamp`].
    pub(crate) fn write(&self, topic: &TopicName) -> Result<Permit<WriteTopic>> {
        self.check_ticket(Operation::Write, topic, &mut |scope| scope.check_writes(topic))?;
        on_topic(&self.access, topic)
    }

    /// Checks that a permit still holds. The caller may have delayed its body since it got the permit.
    pub(crate) fn confirm(&self, permit: &Permit<impl Permission>) -> Result<()> {
        self.check_unrevoked()?;
        Ok(self.access.renew(&mut permit.clone())?)
    }

    /// With a ticket, checks that it allows a record, and adds the sender.
    pub(crate) fn stamp(&self, topic: &TopicName, record: &mut JsonRecord) -> Result<()> {
        self.check_ticket(Operation::Write, topic, &mut |scope| scope.stamp(topic, record))
    }

    /// With a ticket, takes one of the permits of its subject.
    pub(crate) fn take_share(&self, shares: &Shares, what: &str) -> Result<Option<OwnedSemaphorePermit>> {
        let taken = self.visitor().map(|visitor| shares.of(visitor).try_acquire_owned()).transpose();
        taken.map_err(|_| failure!(429, ThrottlingQuotaExceeded, "a subject has at most {} {what}", shares.permits))
    }

    /// Returns the largest page for this user: half of its quota for one second, so that a page delays its live streams
    /// only briefly.
    pub(crate) fn page_bytes_max(&self) -> usize {
        let quota = self.user().and_then(|user| self.gate.security().borrow().quota(user).fetch_bytes);
        quota.and_then(|per_second| (per_second.get() / 2).try_into().ok()).unwrap_or(usize::MAX)
    }

    /// Waits until the credentials end, or `renew` fails after a change of the rules.
    pub(crate) fn revoked(&self, renew: Renew) -> BoxFuture<'static, Failure> {
        let denied = self.access.until(renew).map(Failure::from);
        let Some(scope) = &self.ticket else { return denied.boxed() };
        let revocations = Arc::clone(&self.revocations);
        let visitor = self.name();
        let from = scope.revocable_from;
        Box::pin(async move {
            let failure = tokio::select! {
                failure = denied => Some(failure).filter(|failure| failure.status != 401),
                () = revocations.wait_for(&visitor, from) => None,
            };
            failure.unwrap_or_else(|| failure!(401, SessionEnded, "the ticket has expired or is revoked"))
        })
    }

    pub(crate) fn count_request(&self) -> Result<()> {
        self.wait(Rate::Requests, 1).map_or(Ok(()), |wait| Err(exceeded(&wait, "requests")))
    }

    /// Returns how long the user must wait until its earlier bytes are within its quota. A call never waits for its own
    /// bytes, because a large call would then never pass.
    pub(crate) fn debt(&self, rate: Rate) -> Option<Wait> {
        self.wait(rate, 0)
    }

    /// Charges bytes to the quota, and waits until the earlier bytes are within it. Refuses the request if that would
    /// take longer than [`QUOTA_WAIT_MAX`].
    pub(crate) async fn admit(&self, rate: Rate, bytes: usize) -> Result<()> {
        let debt = self.debt(rate);
        if let Some(wait) = debt.as_ref().filter(|wait| wait.duration > QUOTA_WAIT_MAX) {
            return Err(exceeded(wait, "bytes"));
        }
        self.charge(rate, bytes);
        if let Some(wait) = debt {
            Box::pin(wait.pass()).await;
        }
        Ok(())
    }

    pub(crate) fn charge(&self, rate: Rate, bytes: usize) {
        let Some(user) = self.user() else { return };
        let per_second = rate.of(self.gate.security().borrow().quota(user));
        per_second.map(|per_second| self.gate.buckets.take(user, rate, per_second, bytes as u64));
    }

    fn check_ticket(
        &self,
        to: Operation,
        topic: &TopicName,
        check: &mut dyn FnMut(&Scope) -> Result<()>,
    ) -> Result<()> {
        let checked = self.ticket.as_ref().map_or(Ok(()), check);
        checked.inspect_err(|_| self.access.record_refusal(to, Resource::Topic(topic.as_str())))
    }

    fn wait(&self, rate: Rate, amount: usize) -> Option<Wait> {
        quota::take(&self.gate, self.user()?, rate, amount).1
    }
}

pub(crate) fn on_topic<P: Permission<Target = NamedTopic>>(access: &Access, name: &TopicName) -> Result<Permit<P>> {
    Ok(access.topic(&TopicSelector::Name(name.clone()), None)?)
}

pub(crate) fn topic_name(name: &str) -> Result<TopicName> {
    TopicName::new(name).map_err(|error| failure!(400, InvalidTopic, "{error}"))
}

fn exceeded(wait: &Wait, what: &str) -> Failure {
    throttled(format!("{} has exceeded its quota of {what} per second", wait.user), wait.duration).into()
}
