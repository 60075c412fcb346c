//! Serves a WebSocket. One task runs its commands in order; each subscription and each unanswered write has another.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use futures_util::stream::{SplitStream, StreamExt};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use tidelog_broker::access::Access;
use tidelog_broker::clock::now_ms;
use tidelog_broker::connections::ByteStream;
use tidelog_broker::connections::origin::Origin;
use tidelog_client::TopicName;
use tidelog_link::Counted;
use tidelog_log::LogIdentity;
use tidelog_proto::record_json::{self, JsonRecord};
use tidelog_raft::tasks::{AbortOnDrop, TaskKind, spawn};
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::{sleep, timeout};
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};

use super::Server;
use super::output::{FRAME_BYTES_MAX, Output, Socket, message};
use crate::api::write::Accepted;
use crate::api::{Api, SOCKET};
use crate::cluster::page::LAST_MAX;
use crate::cursor::{Start, clock};
use crate::failure::{Failure, Result, ensure, failure, invalid};
use crate::json::parse;
use crate::rights::ticket::WRITE_BYTES_MAX;
use crate::rights::{Rights, topic_name};
use crate::selection::Selection;
use crate::streams::subscription::{Wanted, last_event};

const MESSAGE_BYTES_MAX: usize = 1024 * 1024;
const ID_BYTES_MAX: usize = 100;
const SUBSCRIPTIONS_MAX: usize = 100;

/// Wills stay in memory as long as their socket.
const WILLS_MAX: usize = 16;
const WILL_BYTES_MAX: usize = 1024;

/// With this many unanswered writes, the broker reads no further command.
const WRITES_MAX: u32 = 256;

/// How long a client may be silent before it gets a ping without any event, and how long it has to answer.
const SILENCE: Duration = Duration::from_secs(52);
const PONG_TIMEOUT: Duration = Duration::from_secs(34);

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a command")]
struct Command<'a> {
    r#type: String,
    id: Value,
    topic: String,
    keys: Option<Vec<String>>,
    prefix: Option<String>,
    partition: Option<u32>,
    filter: Option<String>,
    from: Option<String>,
    last: Option<u32>,
    presence: bool,
    idempotency_key: Option<String>,
    #[serde(borrow)]
    record: Option<&'a RawValue>,
    ticket: Option<String>,
}

/// Finds the ID of a command that is otherwise invalid.
#[derive(Deserialize)]
struct Named {
    id: Value,
}

/// A record that the broker writes when it has lost the client.
struct Will {
    /// The JSON of the command's ID.
    id: String,
    topic: TopicName,
    record: JsonRecord,
}

struct Session<'a> {
    api: &'a Api,
    output: Arc<Output>,
    rights: watch::Sender<Arc<Rights>>,
    /// By the JSON of their IDs.
    subscriptions: Vec<(String, AbortOnDrop)>,
    /// The topics of subscriptions that may still look for their start. Each channel closes once it is found.
    opening: Vec<(String, oneshot::Sender<()>)>,
    writes: Arc<Semaphore>,
    /// The latest write to each partition, while the unanswered writes are idempotent. Each channel closes with its answer.
    idempotent: HashMap<LogIdentity, oneshot::Receiver<()>>,
    wills: Vec<Will>,
    /// The code with which the socket closes after an invalid frame.
    invalid_code: CloseCode,
}

pub(super) async fn serve(
    server: Arc<Server>,
    (stream, origin): (Box<dyn ByteStream>, Arc<Origin>),
    unread: Vec<u8>,
    rights: Arc<Rights>,
) {
    let Ok(api) = server.started() else { return };
    let _counted = Counted::new(&server.metrics.sockets);
    // The buffers never shrink, and are 128 KiB each by default.
    let config = WebSocketConfig::default().read_buffer_size(2048).write_buffer_size(FRAME_BYTES_MAX);
    let bytes_max = Some(if rights.ticket.is_some() { 2 * WRITE_BYTES_MAX } else { MESSAGE_BYTES_MAX });
    let config = config.max_message_size(bytes_max).max_frame_size(bytes_max);
    let (sink, mut input) =
        Box::pin(Socket::from_partially_read(stream, unread, Role::Server, Some(config))).await.split();

    let output = Arc::new(Output::new(Arc::clone(&server), origin, sink));

    // `rights` holds this socket's place in the limit of its subject, so it is kept even after the ticket is renewed.
    let current = watch::Sender::new(Arc::clone(&rights));
    let mut session = Session {
        api,
        output,
        rights: current,
        subscriptions: Vec::new(),
        opening: Vec::new(),
        writes: Arc::new(Semaphore::new(WRITES_MAX as usize)),
        idempotent: HashMap::new(),
        wills: Vec::new(),
        invalid_code: CloseCode::Protocol,
    };

    let ended = session.run(&mut input).await;
    // No wills are written if the broker stops or the login ends, because the client will reconnect.
    if !matches!(ended, Err(Failure { status: 401 | 403 | 503, .. })) {
        Box::pin(session.write_wills()).await;
    }
    if let Err(failure) = ended {
        Box::pin(session.close(&failure)).await;
    }
}

impl Session<'_> {
    /// Runs commands until the client closes the socket, or the broker has a reason to.
    async fn run(&mut self, input: &mut SplitStream<Socket>) -> Result<()> {
        let mut is_pinged = false;
        loop {
            let revoked = self.rights.borrow().revoked(Box::new(Access::authenticated));
            let silence = if is_pinged { PONG_TIMEOUT } else { SILENCE };
            // Rounds the deadline up to a multiple of 2 s, so that the timers of many sockets wake the broker only
            // once.
            let silence = silence + Duration::from_millis(2000 - now_ms().unsigned_abs() % 2000);
            let message = tokio::select! {
                biased;
                failure = revoked => return Err(failure),
                () = self.api.cluster.stopping() => return Err(Failure::stopping()),
                message = input.next() => message,
                () = sleep(silence) => {
                    ensure!(!is_pinged, 408, RequestTimedOut, "the client has not answered a ping");
                    is_pinged = self.output.send(Vec::new()).await.is_some();
                    continue;
                }
            };
            is_pinged = false;
            self.output.delay_ping();
            match message {
                Some(Ok(it @ (Message::Text(_) | Message::Binary(_)))) => Box::pin(self.answer(&it.into_data())).await,
                Some(Ok(Message::Close(_))) => self.subscriptions.clear(),
                // Waits until the pong is sent, so that a client that only pings cannot fill the memory.
                Some(Ok(Message::Ping(_))) => _ = self.output.send(Vec::new()).await,
                Some(Ok(_)) => {}
                Some(Err(Error::Capacity(_))) => {
                    return Err(failure!(413, BatchTooLarge, "a message has at most 1 MiB, or 128 KiB with a ticket"));
                }
                Some(Err(error @ Error::Protocol(_))) => return Err(invalid(error)),
                Some(Err(error @ Error::Utf8(_))) => {
                    self.invalid_code = CloseCode::Invalid;
                    return Err(invalid(error));
                }
                Some(Err(_)) | None => return Ok(()),
            }
        }
    }

    /// Writes the wills, after all other records of the socket.
    async fn write_wills(&mut self) {
        let rights = Arc::clone(&self.rights.borrow());
        for Will { topic, record, .. } in std::mem::take(&mut self.wills) {
            drop(self.writes.acquire_many(WRITES_MAX).await);
            let write = async {
                let accepted = self.api.accept_one(&rights, &rights.write(&topic)?, record, None).await?;
                accepted.result(&self.api.cluster).await
            };
            if let Err(failure) = write.await
                && let Some(failures) = self.api.failed_wills.count()
            {
                tracing::warn!(%topic, failures, error = failure.logged_message(), "failed to write a WebSocket's will");
            }
        }
    }

    async fn close(mut self, failure: &Failure) {
        self.subscriptions.clear();
        drop(self.writes.acquire_many(WRITES_MAX).await);
        let code = match failure.status {
            400 => self.invalid_code,
            413 => CloseCode::Size,
            503 => CloseCode::Restart,
            _ => CloseCode::Policy,
        };
        let reason = failure.message[..failure.message.floor_char_boundary(120)].into();
        let last = message("null", last_event(failure), "", &failure.json().into());
        let closed = self.output.send_and_close(vec![last], Some(CloseFrame { code, reason }));
        drop(timeout(Duration::from_secs(1), closed).await);
        // To close a connection with unread bytes resets it, and the client would lose the reason.
        sleep(Duration::from_millis(200)).await;
    }

    async fn answer(&mut self, text: &[u8]) {
        let command = parse::<Command<'_>>(text);
        let id = match &command {
            Ok(command) => command.id.clone(),
            Err(_) => serde_json::from_slice::<Named>(text).map_or_default(|named| named.id),
        };
        let is_valid = id.is_i64() || id.as_str().is_some_and(|id| id.len() <= ID_BYTES_MAX);
        let id = if is_valid { id } else { Value::Null }.to_string();
        if let Err(failure) = async { self.execute(&id, command?).await }.await {
            self.output.answer(&id, Err(failure)).await;
        }
    }

    async fn execute(&mut self, id: &str, command: Command<'_>) -> Result<()> {
        ensure!(id != "null", "a command needs an id: a whole number, or a text of at most {ID_BYTES_MAX} bytes");
        let Command { keys, prefix, partition, filter, from, last, presence, idempotency_key, .. } = &command;
        ensure!(idempotency_key.is_none() || command.r#type == "publish", "only publish takes an idempotency_key");
        let selects = keys.is_some()
            || partition.is_some()
            || last.is_some()
            || *presence
            || [prefix, filter, from] != [&None; 3];
        let rights = Arc::clone(&self.rights.borrow());
        match (&*command.r#type, selects, command.record, &command.ticket) {
            ("subscribe", _, None, None) => return self.subscribe(id, &rights, command).await,
            ("publish", false, Some(record), None) => {
                return self.publish(id, &rights, &command.topic, record.get(), idempotency_key.as_deref()).await;
            }
            ("will", false, record, None) => self.set_will(id, &rights, &command.topic, record.map(RawValue::get))?,
            ("unsubscribe", false, None, None) => {
                ensure!(self.unsubscribe(id).await, 404, ResourceNotFound, "there is no subscription {id}");
            }
            ("ticket", false, None, Some(ticket)) => {
                let new = self.api.logins.redeem(ticket, (&self.output.origin, SOCKET))?;
                let is_same = (new.subject(), new.user()) == (rights.subject(), rights.user());
                ensure!(is_same, 403, ClusterAuthorizationFailed, "the ticket has another subject or issuer");
                new.check_unrevoked()?;
                self.rights.send_replace(Arc::new(new));
            }
            _ => {
                return Err(invalid(
                    "the types of commands are subscribe, unsubscribe, publish and will with only a topic and a record, and ticket",
                ));
            }
        }
        self.output.answer(id, Ok("{}".into())).await;
        Ok(())
    }

    async fn subscribe(&mut self, id: &str, rights: &Rights, command: Command<'_>) -> Result<()> {
        let Command { topic, keys, prefix, partition, filter, from, last, presence: has_presence, .. } = command;
        rights.count_request()?;
        self.subscriptions.retain(|(_, task)| !task.0.is_finished());
        let others = self.subscriptions.iter().filter(|(other, _)| other != id).count();
        ensure!(others < SUBSCRIPTIONS_MAX, "a socket has at most {SUBSCRIPTIONS_MAX} subscriptions");
        ensure!(
            keys.as_ref().is_none_or(|keys| !keys.is_empty()) || prefix.is_some(),
            "keys is empty; for the whole topic, leave it out"
        );
        ensure!(last.is_none() || from.is_none(), "last and from exclude each other");
        ensure!(last.is_none_or(|count| (1..=LAST_MAX).contains(&count)), "last must be from 1 to {LAST_MAX}");

        let selection = Selection::new(keys.unwrap_or_default(), prefix, partition, filter)?;
        let wanted = Wanted {
            topic: topic_name(&topic)?,
            selection,
            start: Start::parse(from.as_deref().unwrap_or("end"))?,
            last,
            has_presence,
        };

        // This answer separates the events of a replaced subscription from those of the new one.
        if self.unsubscribe(id).await {
            self.output.send(vec![message(id, "ok", "", &"{}".into())]).await;
        }
        let streams = Arc::clone(&self.api.streams);
        let rights = self.rights.subscribe();
        let (opened, is_opening) = oneshot::channel();
        self.opening.retain(|(_, opened)| !opened.is_closed());
        self.opening.push((topic, opened));
        let output = Arc::clone(&self.output);
        let own_id = id.to_owned();
        let task = AbortOnDrop(spawn(TaskKind::Client(&self.api.cluster.protocol.scope), "subscription", async move {
            // The box frees the memory of the opening, which an idle subscription would otherwise keep.
            let mut subscription = match Box::pin(streams.subscribe(rights, wanted)).await {
                Ok(subscription) => subscription,
                Err(failure) => return output.answer(&own_id, Err(failure)).await,
            };
            drop(is_opening);
            output.server.count(200);
            while let Some(events) = subscription.next().await {
                let messages =
                    events.into_iter().map(|(event, cursor)| message(&own_id, event.name, cursor.text(), &event.data));
                let Some(()) = output.send(messages.collect()).await else { return };
            }
        }));
        self.subscriptions.push((id.to_owned(), task));
        Ok(())
    }

    /// Sets or replaces the will with an ID. Without a record, withdraws it.
    fn set_will(&mut self, id: &str, rights: &Rights, topic: &str, record: Option<&str>) -> Result<()> {
        let Some(record) = record else {
            self.wills.retain(|will| will.id != id);
            return Ok(());
        };
        rights.count_request()?;
        let other_count = self.wills.iter().filter(|will| will.id != id).count();
        ensure!(other_count < WILLS_MAX, "a socket has at most {WILLS_MAX} wills");
        ensure!(record.len() <= WILL_BYTES_MAX, 413, BatchTooLarge, "a will has at most {WILL_BYTES_MAX} bytes");
        let topic = topic_name(topic)?;
        let record = record_json::read(record.as_bytes(), true, clock).map_err(|error| invalid(error).at(&"record"))?;
        // The write checks these again, when no client can hear of a refusal.
        let _permit = rights.write(&topic)?;
        rights.stamp(&topic, &mut record.clone())?;
        self.wills.retain(|will| will.id != id);
        self.wills.push(Will { id: id.to_owned(), topic, record });
        Ok(())
    }

    /// Ends a subscription, so that no further event has its ID. Returns whether there was one.
    async fn unsubscribe(&mut self, id: &str) -> bool {
        let Some(place) = self.subscriptions.iter().position(|(other, _)| other == id) else { return false };
        let (_, mut task) = self.subscriptions.swap_remove(place);
        task.0.abort();
        drop((&mut task.0).await);
        true
    }

    async fn publish(&mut self, id: &str, rights: &Rights, topic: &str, record: &str, key: Option<&str>) -> Result<()> {
        ensure!(key != Some(""), "idempotency_key is empty");
        // Idempotent and other writes reach the leader by different paths. Before a switch between them, all earlier
        // writes must be answered, to keep the order.
        if key.is_some() == self.idempotent.is_empty() {
            drop(self.writes.acquire_many(WRITES_MAX).await);
            self.idempotent.clear();
        }
        // An earlier subscription from the end must get this record.
        for (_, opened) in self.opening.iter_mut().filter(|(other, _)| other == topic) {
            opened.closed().await;
        }

        let turn = Arc::clone(&self.writes).acquire_owned().await;
        rights.count_request()?;
        let permit = rights.write(&topic_name(topic)?)?;
        ensure!(
            rights.ticket.is_none() || record.len() <= WRITE_BYTES_MAX,
            413,
            BatchTooLarge,
            "a ticket writes at most {WRITE_BYTES_MAX} bytes at once"
        );
        let record = record_json::read(record.as_bytes(), true, clock).map_err(|error| invalid(error).at(&"record"))?;
        let accepted = self.api.accept_one(rights, &permit, record, key.map(str::as_bytes)).await?;

        let (unanswered, answered) = oneshot::channel();
        let earlier = match &accepted {
            Accepted::Once(write) => self.idempotent.insert(write.first_partition(), answered),
            Accepted::Sent(_) => None,
        };
        self.idempotent.retain(|_, answered| answered.try_recv() == Err(oneshot::error::TryRecvError::Empty));

        let cluster = Arc::clone(&self.api.cluster);
        let output = Arc::clone(&self.output);
        let id = id.to_owned();
        spawn(TaskKind::Client(&self.api.cluster.protocol.scope), "command of a WebSocket", async move {
            OptionFuture::from(earlier).await;
            output.answer(&id, accepted.result(&cluster).await.map(|stored| stored.json())).await;
            drop(unanswered);
            drop(turn);
        });
        Ok(())
    }
}
