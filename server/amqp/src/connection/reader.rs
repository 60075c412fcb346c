//! Passes methods and whole messages to their channels, within the memory of the connection.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt as _;
use tidelog_broker::access::quota::Rate;
use tidelog_raft::tasks::{TaskKind, spawn};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::input::Input;
use super::{End, login};
use crate::channel::{self, Channel, Command, PUBLISH};
use crate::hub::Hub;
use crate::message::{BODY_BYTES_MAX, Message, OVERHEAD_BYTES};
use crate::session::meter::Charge;
use crate::session::outbox::ANSWERS_BYTES;
use crate::session::{Blocked, Session};
use crate::wire::fault::{Fault, Result, ensure, fault};
use crate::wire::frame::Frame;
use crate::wire::method::Method;

/// What a connection may always have in flight, so that others cannot stop it.
const SPARED_BYTES: u64 = 64 * 1024;

/// The incomplete messages and open transactions of a connection.
const HELD_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// At this multiple of `in_flight_bytes_max`, the broker closes connections that hold memory and cannot free it.
const HELD_FACTOR: u64 = 8;

/// The memory of a channel. A closing one no longer counts towards `channel_max`, so it counts as pending.
const CHANNEL_BYTES: usize = 16 * 1024;

/// After this time without reading, the client gets `connection.blocked`.
const BLOCKED_AFTER: Duration = Duration::from_secs(1);

pub(super) struct Reader {
    pub(super) input: Input,
    hub: Arc<Hub>,
    session: Arc<Session>,
    channel_max: u16,
    channels: BTreeMap<u16, Slot>,
    /// The task of each channel holds a sender.
    tasks: (mpsc::Sender<Infallible>, mpsc::Receiver<Infallible>),
}

struct Slot {
    /// Bounded by [`Session::pending`].
    commands: mpsc::UnboundedSender<channel::Input>,
    publish: Option<Publish>,
}

/// A message whose frames are arriving.
struct Publish {
    message: Message,
    is_mandatory: bool,
    /// The missing bytes of the body; `None` before the header.
    missing: Option<u64>,
    /// The parts of a body with several frames.
    body: Vec<u8>,
    /// `None` if the message is too large, and is skipped.
    charge: Option<Charge>,
}

impl Reader {
    pub(super) fn new(hub: Arc<Hub>, session: Arc<Session>, input: Input, channel_max: u16) -> Self {
        Self { input, hub, session, channel_max, channels: BTreeMap::new(), tasks: mpsc::channel(1) }
    }

    pub(super) async fn run(&mut self) -> Result<Infallible, End> {
        loop {
            let mut unpaid = match self.input.next().await? {
                (0, Frame::Heartbeat) => 0,
                (0, Frame::Method(Method::Close { .. })) => return Err(End::Closed),
                (0, Frame::Method(method)) => Box::pin(self.control(method)).await.map(|()| 0)?,
                (0, _) | (_, Frame::Heartbeat) => Err(fault!(UnexpectedFrame, "a frame is on the wrong channel"))?,
                (number, Frame::Method(method)) => {
                    let id = method.id();
                    self.method(number, method).map(|()| 0).map_err(|fault| Fault { method: id, ..fault })?
                }
                (number, frame) => self.content(number, frame).map_err(|fault| Fault { method: PUBLISH, ..fault })?,
            };
            while unpaid > 0 {
                unpaid -= self.session.rights.spend(Rate::ProduceBytes, unpaid).await;
            }
            if is_full(&self.session) {
                Box::pin(wait_for_room(&self.hub, &self.session)).await;
            }
        }
    }

    /// Ends the commands of all channels. The receiver closes when their tasks have ended.
    pub(super) fn stop(&mut self) -> mpsc::Receiver<Infallible> {
        self.channels = BTreeMap::new();
        std::mem::replace(&mut self.tasks, mpsc::channel(1)).1
    }

    async fn control(&mut self, method: Method) -> Result<()> {
        let Method::UpdateSecret { secret, .. } = method else {
            return Err(Fault {
                method: method.id(),
                ..fault!(ChannelError, "unexpected {} on channel 0", method.name())
            });
        };
        ensure!(self.session.outbox.is_below(ANSWERS_BYTES), ResourceError, "the client does not read");
        login::update_secret(&self.session.rights, &secret).await?;
        self.session.outbox.send(0, &Method::UpdateSecretOk, None);
        Ok(())
    }

    fn method(&mut self, number: u16, method: Method) -> Result<()> {
        let Some(slot) = self.channels.get_mut(&number) else { return self.open(number, &method) };
        ensure!(slot.publish.is_none(), UnexpectedFrame, "expected the content of a message, not {}", method.name());
        match method {
            Method::ChannelOpen => return Err(fault!(ChannelError, "second 'channel.open' seen")),
            Method::Publish { exchange, key, mandatory: is_mandatory, immediate } => {
                ensure!(!immediate, NotImplemented, "immediate=true");
                let (message, charge) =
                    (Message { exchange, key: key.0, ..Message::default() }, self.session.held.charge(0));
                slot.publish =
                    Some(Publish { message, is_mandatory, missing: None, body: Vec::new(), charge: Some(charge) });
            }
            method => {
                let is_last = matches!(method, Method::ChannelClose { .. } | Method::ChannelCloseOk);
                let bytes = self.input.last_frame + if is_last { CHANNEL_BYTES } else { OVERHEAD_BYTES };
                slot.pass(Command::Method(method), self.session.pending.charge(bytes));
                if is_last {
                    self.channels.remove(&number);
                }
            }
        }
        Ok(())
    }

    fn open(&mut self, number: u16, method: &Method) -> Result<()> {
        // If both sides close a channel at once, this follows the client's `channel.close`.
        if matches!(method, Method::ChannelCloseOk) {
            return Ok(());
        }
        ensure!(matches!(method, Method::ChannelOpen), ChannelError, "expected 'channel.open'");
        let max = self.channel_max;
        ensure!(number <= max, NotAllowed, "channel {number} exceeds the negotiated channel_max ({max})");
        let ((commands, inputs), running) = (mpsc::unbounded_channel(), self.tasks.0.clone());
        let channel = Channel::new(number, Arc::clone(&self.hub), Arc::clone(&self.session));
        let session = Arc::clone(&self.session);
        spawn(TaskKind::Client(&self.hub.cluster.protocol().scope), "AMQP channel", async move {
            if AssertUnwindSafe(channel.run(inputs)).catch_unwind().await.is_err() {
                session.fail(fault!(Unavailable, "channel {number} has failed; the broker's log has the cause"));
            }
            drop(running);
        });
        self.channels.insert(number, Slot { commands, publish: None });
        Ok(())
    }

    /// Adds a header or a part of a body to its message. Returns its bytes.
    fn content(&mut self, number: u16, frame: Frame) -> Result<usize> {
        let slot = self.channels.get_mut(&number).ok_or_else(|| fault!(ChannelError, "expected 'channel.open'"))?;
        let publish = slot.publish.as_mut().ok_or_else(|| fault!(UnexpectedFrame, "expected a method, not content"))?;
        let bytes = self.input.last_frame;
        match (frame, publish.missing) {
            (Frame::Header { body_bytes, properties }, None) => {
                (publish.message.properties, publish.missing) = (properties, Some(body_bytes));
                if body_bytes > BODY_BYTES_MAX as u64 {
                    publish.charge = None;
                    let why = fault!(
                        PreconditionFailed,
                        "message size {body_bytes} is larger than max size {BODY_BYTES_MAX}"
                    );
                    slot.pass(Command::Refuse(why), self.session.pending.charge(OVERHEAD_BYTES));
                    return Ok(bytes);
                }
            }
            (Frame::Body(part), Some(missing)) => {
                publish.missing = missing.checked_sub(part.len() as u64);
                ensure!(publish.missing.is_some(), FrameError, "a body is longer than its header says");
                if publish.missing == Some(0) && publish.body.is_empty() {
                    publish.message.body = part;
                } else if publish.charge.is_some() {
                    publish.body.extend_from_slice(&part);
                }
            }
            (_, None) => return Err(fault!(UnexpectedFrame, "expected a content header, not a body")),
            (_, Some(_)) => return Err(fault!(UnexpectedFrame, "expected a content body, not a header")),
        }
        publish.charge.iter_mut().for_each(|charge| charge.add(bytes));
        let total_max = HELD_FACTOR * u64::from(self.hub.cluster.node().config.in_flight_bytes_max);
        let has_room = !self.session.held.exceeds(SPARED_BYTES, HELD_BYTES_MAX, total_max);
        ensure!(has_room, ResourceError, "incomplete messages and open transactions take too much memory");
        if let Some(Publish { mut message, is_mandatory, body, charge: Some(_), .. }) =
            slot.publish.take_if(|publish| publish.missing == Some(0))
        {
            if !body.is_empty() {
                message.body = body.into();
            }
            let charge = self.session.pending.charge(message.bytes());
            slot.pass(Command::Publish { message, is_mandatory }, charge);
        }
        Ok(bytes)
    }
}

impl Slot {
    fn pass(&self, command: Command, charge: Charge) {
        // A task ends early only after it has failed the connection.
        drop(self.commands.send((command, charge)));
    }
}

fn is_full(session: &Session) -> bool {
    let config = &session.rights.gate.config;
    let (own_max, total_max) = (config.connection_in_flight_bytes_max.into(), config.in_flight_bytes_max.into());
    session.pending.exceeds(SPARED_BYTES, own_max, total_max)
}

async fn wait_for_room(hub: &Hub, session: &Arc<Session>) {
    let _paused = session.rights.origin.socket.as_ref().map(|socket| Arc::clone(&socket.paused_reads));
    let mut room = poll_fn(|context| {
        session.pending.freed.register(context.waker());
        if is_full(session) { Poll::Pending } else { Poll::Ready(()) }
    });
    if timeout(BLOCKED_AFTER, &mut room).await.is_ok() {
        return;
    }
    let _blocked = Blocked::new(session, &hub.metrics.blocked_connections, "earlier messages are not stored yet");
    // Room that other connections free wakes only them.
    while timeout(BLOCKED_AFTER, &mut room).await.is_err() {}
}
