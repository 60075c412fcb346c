//! A channel: a task that runs its methods in order, and between them confirms publishes and delivers messages.
//!
//! - `declare`: exchanges, queues and bindings, and their permissions
//! - `publish`, `confirms`, `stall`: messages from the client
//! - `consume`, `source`: messages to the client, and their outcomes
//! - `tx`: transactions

mod confirms;
mod consume;
mod declare;
mod publish;
mod source;
mod stall;
mod tx;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidelog_broker::access::Access;
use tidelog_broker::access::permission::WriteTopic;
use tidelog_broker::access::permit::Permit;
use tidelog_broker::access::quota::Rate;
use tokio::sync::mpsc;

use crate::hub::Hub;
use crate::hub::live::Signal;
use crate::message::Message;
use crate::metrics::Counted;
use crate::session::Session;
use crate::session::meter::Charge;
use crate::session::outbox::ANSWERS_BYTES;
use crate::session::rights::conclude;
use crate::wire::fault::{Fault, Result, ensure, fault};
use crate::wire::method::Method;
use confirms::Confirms;
use source::{Source, Unacked, Verdict};

/// The most commands that a channel runs before it passes their acks on to the queues, all together.
const BATCH: usize = 256;

/// The class and the method of `basic.publish`.
pub(crate) const PUBLISH: (u16, u16) = (60, 40);

pub(crate) enum Command {
    Method(Method),
    Publish {
        message: Message,
        is_mandatory: bool,
    },
    /// A message that the connection skips.
    Refuse(Fault),
}

/// A command, and its memory in the budget of the connection.
pub(crate) type Input = (Command, Charge);

pub(crate) struct Channel {
    number: u16,
    hub: Arc<Hub>,
    session: Arc<Session>,
    confirms: Confirms,
    /// Set after `tx.select`.
    transaction: Option<tx::Transaction>,
    sources: BTreeMap<u64, Source>,
    last_source: u64,
    last_served: u64,
    unacked: BTreeMap<u64, Unacked>,
    last_tag: u64,
    /// The prefetch of each consumer that starts from now on; 0 for no limit.
    prefetch: u16,
    /// The prefetch that all consumers of the channel share; 0 for no limit.
    shared_prefetch: u16,
    /// The last queue that the channel has declared. An empty queue name in a method stands for it.
    last_queue: Option<String>,
    signal: Arc<Signal>,
    /// The version of the rights that the sources and `writable` were checked with.
    rights_version: u64,
    /// Wakes an idle channel when the rules change, because a consumer must end as soon as it loses its permission.
    rules_changed: Mutex<BoxFuture<'static, ()>>,
    /// The permit for the exchange or topic of the last message, kept so that the next message needs no new check.
    writable: Option<Arc<Permit<WriteTopic>>>,
    /// Whether the rules of the virtual host were applied to `writable`.
    is_writable_in_host: bool,
    /// Set if the channel drops messages without confirms that were waiting for bindings. It is logged as the reason.
    drop_reason: Option<&'static str>,
}

impl Channel {
    pub(crate) fn new(number: u16, hub: Arc<Hub>, session: Arc<Session>) -> Self {
        Self {
            number,
            confirms: Confirms::default(),
            transaction: None,
            sources: BTreeMap::new(),
            last_source: 0,
            last_served: 0,
            unacked: BTreeMap::new(),
            last_tag: 0,
            prefetch: 0,
            shared_prefetch: 0,
            last_queue: None,
            signal: Arc::default(),
            rights_version: session.rights.version(),
            rules_changed: Mutex::new(session.rights.rules_changed()),
            writable: None,
            is_writable_in_host: false,
            drop_reason: None,
            hub,
            session,
        }
    }

    /// Serves the channel until it closes, or the connection stops reading.
    pub(crate) async fn run(mut self, mut inputs: mpsc::UnboundedReceiver<Input>) {
        let _counted = Counted::new(&self.hub.metrics.channels);
        self.send(&Method::ChannelOpenOk);
        let served = self.serve(&mut inputs).await;
        if let Some(reason) = self.drop_reason {
            self.log_dropped(&mut inputs, reason);
        }
        // The connection closes before `finish`, which could wait for the same missing leader that has caused the
        // fault.
        if let Some(fault) = served.as_ref().err().filter(|fault| !fault.code.is_soft()) {
            self.session.fail(fault.clone());
        }

        let finished = Box::pin(self.finish()).await;
        match finished.and(served) {
            Ok(false) => {}
            Ok(true) => self.send(&Method::ChannelCloseOk),
            Err(fault) if !fault.code.is_soft() => self.session.fail(fault),
            Err(fault) => {
                self.hub.errors.log_channel_error(&self.session.rights.origin, &fault);
                self.send(&Method::closing(self.number, &fault));
                while let Some((command, _)) = inputs.recv().await {
                    // Both sides have closed at once.
                    if matches!(command, Command::Method(Method::ChannelClose { .. })) {
                        self.send(&Method::ChannelCloseOk);
                    }
                }
            }
        }
    }

    /// Logs the loss of the message that was waiting for bindings, and of those behind it. The client may never learn
    /// of it.
    fn log_dropped(&self, inputs: &mut mpsc::UnboundedReceiver<Input>, reason: &str) {
        let later = std::iter::from_fn(|| inputs.try_recv().ok());
        tracing::warn!(
            client = self.session.client_name(),
            vhost = self.session.virtual_host,
            messages = 1 + later.filter(|(command, _)| matches!(command, Command::Publish { .. })).count(),
            reason,
            "dropping AMQP messages without confirms that wait for bindings"
        );
    }

    /// Returns whether the client has closed the channel.
    async fn serve(&mut self, inputs: &mut mpsc::UnboundedReceiver<Input>) -> Result<bool> {
        while let Some(first) = poll_fn(|context| self.poll_input(inputs, context)).await? {
            let mut next = Some(first);
            let mut count = 0;
            while let Some((command, charge)) = next {
                let (method, result) = match command {
                    Command::Publish { message, is_mandatory } => {
                        (PUBLISH, self.publish(message, is_mandatory, charge).await)
                    }
                    Command::Refuse(fault) => (PUBLISH, Err(fault)),
                    Command::Method(Method::ChannelClose { .. }) => return Ok(true),
                    Command::Method(method) => match Verdict::of(&method) {
                        Some((tag, is_multiple, verdict)) => (method.id(), self.settle(tag, is_multiple, verdict)),
                        None => {
                            // A request ends the batch, because the client waits for the answer, which may be large.
                            count = BATCH;
                            (method.id(), Box::pin(self.request(method)).await)
                        }
                    },
                };
                result.map_err(|fault| Fault { method, ..fault })?;
                count += 1;
                next = (count < BATCH).then(|| inputs.try_recv().ok()).flatten();
            }
            tokio::task::consume_budget().await;
        }
        Ok(false)
    }

    /// Does all work that needs no command, and returns the next command.
    fn poll_input(
        &mut self,
        inputs: &mut mpsc::UnboundedReceiver<Input>,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Input>>> {
        while self.rules_changed.get_mut().as_mut().poll(context).is_ready() {
            *self.rules_changed.get_mut() = self.session.rights.rules_changed();
        }
        self.check_rights()?;
        let _ = self.poll_confirms(context)?;
        self.deliver(context)?;
        if !self.session.outbox.has_room(self.number, ANSWERS_BYTES, context) {
            return Poll::Pending;
        }
        // Unlike a poll, this also works after deliveries have used up the task's budget.
        inputs.try_recv().map_or_else(|_| inputs.poll_recv(context), |input| Poll::Ready(Some(input))).map(Ok)
    }

    /// Runs a method, with the quota of requests and the audit log.
    async fn request(&mut self, method: Method) -> Result<()> {
        self.session.rights.spend(Rate::Requests, 1).await;
        let access = self.session.rights.access(method.name()).about(&format_args!("{}", declare::summary(&method)));
        let answer = self.answer(&access, method).await;
        conclude(&access, answer.as_ref().err());
        answer.map(|answer| answer.iter().for_each(|method| self.send(method)))
    }

    async fn answer(&mut self, access: &Access, method: Method) -> Result<Option<Method>> {
        let (no_wait, answer) = match method {
            Method::Flow { active } => {
                ensure!(active, NotImplemented, "active=false");
                (false, Method::FlowOk { active })
            }
            // Clients from before AMQP 0-9-1 ask for a ticket, which grants nothing.
            Method::AccessRequest { .. } => (false, Method::AccessRequestOk { ticket: 1 }),
            Method::Qos { prefetch_size, prefetch_count, global } => {
                ensure!(prefetch_size == 0, NotImplemented, "prefetch_size!=0 ({prefetch_size})");
                self.set_prefetch(prefetch_count, global);
                (false, Method::QosOk)
            }
            Method::Consume { queue, consumer, no_ack, exclusive, no_wait, arguments, .. } => {
                let wanted = consume::Subscription { queue, tag: consumer, no_ack, exclusive, arguments };
                (no_wait, Method::ConsumeOk { consumer: self.consume(access, wanted).await? })
            }
            Method::Cancel { consumer, no_wait } => {
                if let Some(source) = self.consumer(&consumer) {
                    self.deliver_last(source).await?;
                    self.cancel(vec![source]).await?;
                }
                (no_wait, Method::CancelOk { consumer })
            }
            // Some clients answer the broker's `basic.cancel`.
            Method::CancelOk { .. } => return Ok(None),
            Method::Get { queue, no_ack } => (self.get(access, queue, no_ack).await?, Method::GetEmpty),
            Method::Recover { requeue } | Method::RecoverAsync { requeue } => {
                ensure!(requeue, NotImplemented, "requeue=false");
                self.requeue_all();
                (matches!(method, Method::RecoverAsync { .. }), Method::RecoverOk)
            }
            Method::ConfirmSelect { no_wait } => {
                ensure!(self.transaction.is_none(), PreconditionFailed, "cannot switch from tx to confirm mode");
                self.confirms.last_tag.get_or_insert(0);
                (no_wait, Method::ConfirmSelectOk)
            }
            Method::TxSelect => {
                ensure!(self.confirms.last_tag.is_none(), PreconditionFailed, "cannot switch from confirm to tx mode");
                self.transaction.get_or_insert_default();
                (false, Method::TxSelectOk)
            }
            Method::TxCommit => self.commit().await.map(|()| (false, Method::TxCommitOk))?,
            Method::TxRollback => self.roll_back().map(|()| (false, Method::TxRollbackOk))?,
            method => self.change_topology(access, method).await?,
        };
        Ok((!no_wait).then_some(answer))
    }

    /// Waits for the earlier publishes and settlements. Clients expect the next count or `basic.get` to include them.
    async fn barrier(&mut self) -> Result<()> {
        poll_fn(|context| self.poll_confirms(context)).await?;
        self.settled().await
    }

    /// Returns all unacknowledged messages to their queues, and waits for the earlier publishes.
    async fn finish(&mut self) -> Result<()> {
        // It fails only if there is no transaction.
        drop(self.roll_back());
        let all: Vec<u64> = self.sources.keys().copied().collect();
        self.withdraw(&all).await;
        self.requeue_all();
        // The messages return first, so that the next single active consumer gets them in order.
        let settled = self.settled().await;
        let cancelled = self.cancel(all).await;
        self.sources = BTreeMap::new();
        poll_fn(|context| self.poll_confirms(context)).await.and(settled).and(cancelled)
    }

    fn poll_confirms(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        self.confirms.poll(&self.hub, &self.session, self.number, context)
    }

    fn send(&self, method: &Method) {
        self.session.outbox.send(self.number, method, None);
    }
}

fn unexpected(method: &Method) -> Fault {
    fault!(CommandInvalid, "unexpected method {}", method.name())
}
