//! A connection: one task reads frames and passes them to the channels, and writes what these answer.
//!
//! - `handshake`, `login`: from the protocol header to `connection.open-ok`
//! - `input`: reads frames; `reader`: assembles messages, and stops reading while too many wait

mod handshake;
mod input;
pub(crate) mod login;
mod reader;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use input::Input;
use reader::Reader;
use tidelog_broker::access::quota::Rate;
use tidelog_broker::connections::ByteStream;
use tidelog_broker::connections::origin::Origin;
use tidelog_broker::data_plane::ended;
use tokio::io::{AsyncWriteExt, WriteHalf};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::hub::Hub;
use crate::metrics::Counted;
use crate::session::Session;
use crate::session::outbox::ANSWERS_BYTES;
use crate::wire::fault::{Fault, fault};
use crate::wire::frame::{Frame, HEARTBEAT};
use crate::wire::method::Method;

/// How long a closing connection waits for each of its steps.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a client may read nothing while its methods wait for that.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);

/// Stands for the heartbeat of a client that wants none.
const NEVER: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);

type Output = WriteHalf<Box<dyn ByteStream>>;

/// Why a connection reads no further frame.
#[derive(Debug)]
enum End {
    /// The client has sent `connection.close`.
    Closed,
    Lost,
    Failed(Fault),
}

impl From<Fault> for End {
    fn from(fault: Fault) -> Self {
        Self::Failed(fault)
    }
}

/// Serves a connection. Holds `stopping` until its messages are stored.
pub(crate) async fn serve(
    hub: Arc<Hub>,
    stream: Box<dyn ByteStream>,
    origin: Arc<Origin>,
    mut stopping: watch::Receiver<bool>,
) {
    let (read, mut output) = tokio::io::split(stream);
    let mut input = Input::new(read);
    let opened = tokio::select! {
        opened = Box::pin(handshake::open(&hub, &origin, &mut input, &mut output)) => opened,
        () = ended(&mut stopping) => return,
    };
    match opened {
        Ok((session, channel_max)) => {
            let (_counted, heartbeat) = (Counted::new(&hub.metrics.connections), input.heartbeat);
            let _registered = hub.live.register(&session);
            let mut reader = Reader::new(Arc::clone(&hub), Arc::clone(&session), input, channel_max);
            let read = async {
                let end = tokio::select! {
                    biased;
                    fault = session.failure.wait() => fault.clone().into(),
                    Err(end) = reader.run() => end,
                    fault = cut_off(&hub, &session) => fault.into(),
                    fault = session.rights.ended() => fault.into(),
                    fault = hub.virtual_hosts.expelled(&session) => fault.into(),
                    () = ended(&mut stopping) => fault!(ConnectionForced, "broker shutdown").into(),
                };
                Box::pin(close(&hub, &session, reader, end)).await;
            };
            tokio::join!(biased; read, write(&session, output, heartbeat));
        }
        Err(End::Failed(fault)) => {
            hub.errors.log_closing(&origin, &fault);
            if handshake::send(&mut output, &Method::closing(0, &fault)).await.is_ok() {
                await_close_ok(&mut input).await;
            }
        }
        Err(End::Closed) => drop(handshake::send(&mut output, &Method::CloseOk).await),
        Err(End::Lost) => {}
    }
}

/// Waits until the broker is cut off while the connection has consumers, which would otherwise wait here in vain.
async fn cut_off(hub: &Hub, session: &Session) -> Fault {
    // The wait cannot fail, because the node holds the sender.
    drop(
        hub.cluster.node().reach().subscribe().wait_for(|reach| reach.is_cut_off && session.consumers.get() > 0).await,
    );
    fault!(ConnectionForced, "this broker reaches no majority of its cluster; try another one")
}

/// Lets the channels finish, then says goodbye.
async fn close(hub: &Hub, session: &Session, mut reader: Reader, end: End) {
    session.is_closing.store(true, Ordering::Relaxed);
    let mut channels = reader.stop();
    let finish = async {
        channels.recv().await;
        let queues = session.exclusive_queues.lock().iter().copied().collect();
        // After a failure, the sweep removes them.
        drop(hub.declarations.remove_own(queues).await);
    };
    let mut finish = std::pin::pin!(futures_util::future::maybe_done(finish));
    let last = match end {
        End::Lost => None,
        // Clients close right after a publish, and take the answer for its success.
        End::Closed => tokio::select! {
            biased;
            fault = session.failure.wait() => Some(Err(fault.clone())),
            () = &mut finish => Some(Ok(())),
            () = hung_up(&mut reader.input) => None,
        },
        End::Failed(fault) => {
            // Confirms that arrive in time save the client a duplicate.
            drop(timeout(CLOSE_TIMEOUT, &mut finish).await);
            Some(Err(fault))
        }
    };
    match &last {
        Some(Ok(())) => session.outbox.send(0, &Method::CloseOk, None),
        Some(Err(fault)) => session.outbox.send(0, &Method::closing(0, fault), None),
        None => {}
    }
    session.outbox.close();
    if let Some(Err(fault)) = &last {
        hub.errors.log_closing(&session.rights.origin, fault);
    }
    if last.is_some() {
        await_close_ok(&mut reader.input).await;
    }
    session.rights.origin.socket.iter().for_each(|socket| socket.close());
    // Its messages may wait for long, so the connection frees its place now.
    drop(reader);
    finish.await;
}

/// Waits until a client no longer waits for its `connection.close-ok`. One that only stops sending gets some time.
async fn hung_up(input: &mut Input) {
    sleep(CLOSE_TIMEOUT).await;
    while !matches!(input.next().await, Err(End::Lost)) {
        input.discard();
    }
}

/// Reads until the client answers or hangs up. To close with unread bytes would reset the connection, and the client
/// would miss the reason.
async fn await_close_ok(input: &mut Input) {
    let answered = async {
        loop {
            match input.next().await {
                Ok((0, Frame::Method(Method::CloseOk))) | Err(End::Lost) => return,
                Ok(_) => {}
                Err(_) => input.discard(),
            }
        }
    };
    drop(timeout(CLOSE_TIMEOUT, answered).await);
}

/// Sends the frames of the outbox, and heartbeats while there are none.
async fn write(session: &Session, mut output: Output, heartbeat: Duration) {
    let (outbox, mut frames) = (&session.outbox, Vec::new());
    let mut idle = std::pin::pin!(sleep(heartbeat / 2));
    while outbox.exchange(&mut frames) {
        if frames.is_empty() {
            tokio::select! {
                biased;
                () = outbox.filled.notified() => continue,
                () = &mut idle => frames = HEARTBEAT.to_vec(),
            }
        }
        if write_all(session, &mut output, &frames).await.is_err() {
            // The reader still passes on what the client has sent before.
            session.is_closing.store(true, Ordering::Relaxed);
            return outbox.close();
        }
        idle.as_mut().reset(tokio::time::Instant::now() + heartbeat / 2);
    }
}

async fn write_all(session: &Session, output: &mut Output, mut frames: &[u8]) -> std::io::Result<()> {
    let mut allowed = 0;
    while !frames.is_empty() {
        if allowed == 0 {
            allowed = session.rights.spend(Rate::FetchBytes, frames.len()).await;
        }
        match timeout(SEND_TIMEOUT, output.write(&frames[..allowed])).await {
            Ok(Ok(0)) => return Err(std::io::ErrorKind::WriteZero.into()),
            Ok(written) => written.map(|count| (frames, allowed) = (&frames[count..], allowed - count))?,
            // A worker may read nothing during a long job.
            Err(_) if session.outbox.is_below(ANSWERS_BYTES) => {}
            Err(_) => session.fail(fault!(ResourceError, "the client does not read the answers to its methods")),
        }
    }
    output.flush().await
}
