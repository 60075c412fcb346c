//! Opens a connection: `start`, `tune` and `open`.
//!
//! The command line sends calls of the management API instead of `open`, so that it needs no second port.

use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::connections::origin::Origin;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout, timeout_at};

use super::input::Input;
use super::{End, NEVER, Output, SEND_TIMEOUT, login};
use crate::definitions::Request;
use crate::hub::Hub;
use crate::management::{self, Reply};
use crate::session::Session;
use crate::wire::fault::{Fault, fault};
use crate::wire::frame::{self, Frame, PROTOCOL_HEADER};
use crate::wire::method::Method;
use crate::wire::table::{Table, Value};

/// What the broker offers: RabbitMQ's defaults.
const CHANNEL_MAX: u16 = 2047;
const FRAME_MAX: u32 = 128 * 1024;
const HEARTBEAT_SECONDS: u16 = 60;

/// The smallest `frame_max` of the specification.
const FRAME_MIN: u32 = 4096;

/// The class and the method of `connection.open`.
const OPEN: (u16, u16) = (10, 40);

const CAPABILITIES: [&str; 9] = [
    "authentication_failure_close",
    "basic.nack",
    "connection.blocked",
    "consumer_cancel_notify",
    "consumer_priorities",
    "direct_reply_to",
    "exchange_exchange_bindings",
    "per_consumer_qos",
    "publisher_confirms",
];

/// Returns the session, and the highest number of a channel.
pub(super) async fn open(
    hub: &Arc<Hub>,
    origin: &Arc<Origin>,
    input: &mut Input,
    output: &mut Output,
) -> Result<(Arc<Session>, u16), End> {
    let (node, patience) = (hub.cluster.node(), hub.cluster.node().config.handshake_timeout);
    if !input.has_known_version().await? {
        hub.errors.log_closing(origin, &fault!(NotImplemented, "the client speaks another version than AMQP 0-9-1"));
        return write(output, &PROTOCOL_HEADER).await.and(Err(End::Lost));
    }
    send(output, &start(origin)).await?;
    let (client, rights) = match next(input, patience).await? {
        Method::StartOk { properties, mechanism, response, .. } => {
            (properties, login::log_in(&node.plane.gate, origin, &mechanism, &response).await?)
        }
        other => return Err(unexpected(&other, "connection.start-ok")),
    };
    send(output, &Method::Tune { channel_max: CHANNEL_MAX, frame_max: FRAME_MAX, heartbeat: HEARTBEAT_SECONDS })
        .await?;
    let channel_max = match next(input, patience).await? {
        Method::TuneOk { channel_max, frame_max, heartbeat } => {
            if frame_max != 0 && !(FRAME_MIN..=FRAME_MAX).contains(&frame_max) {
                return Err(
                    fault!(NotAllowed, "frame_max is {frame_max}, allowed are {FRAME_MIN} to {FRAME_MAX}").into()
                );
            }
            input.frame_max = if frame_max == 0 { FRAME_MAX } else { frame_max } as usize;
            input.heartbeat = if heartbeat == 0 { NEVER } else { Duration::from_secs(heartbeat.into()) };
            if channel_max == 0 { CHANNEL_MAX } else { channel_max.min(CHANNEL_MAX) }
        }
        other => return Err(unexpected(&other, "connection.tune-ok")),
    };
    let frame_max = input.frame_max;
    let virtual_host = loop {
        match next(input, patience).await? {
            Method::Open { virtual_host, .. } => break virtual_host,
            Method::Manage { method, target, body } => {
                // An import sends all policies of a virtual host in one of its later calls.
                input.frame_max = Request::FRAME_MAX;
                let request = Request { method, target: String::from_utf8_lossy(&target).into_owned(), body };
                let Reply { status, body, .. } = Box::pin(management::answer(hub, &rights, &request)).await;
                let answer = Method::ManageOk { status: status.as_u16(), body };
                timeout(SEND_TIMEOUT, send(output, &answer)).await.map_err(|_| End::Lost)??;
            }
            other => return Err(unexpected(&other, "connection.open")),
        }
    };
    input.frame_max = frame_max;
    hub.cluster.check_not_standby().map_err(|fault| Fault { method: OPEN, ..fault })?;
    hub.log.prepare().await?;
    hub.virtual_hosts
        .open_virtual_host(&rights, &virtual_host)
        .await
        .map_err(|fault| Fault { method: OPEN, ..fault })?;
    hub.unbound.keep_places_for_import(origin, &virtual_host).map_err(|fault| Fault { method: OPEN, ..fault })?;
    send(output, &Method::OpenOk).await?;
    let session = Session::new(rights, virtual_host, client, input.frame_max, &hub.metrics.pending_bytes);
    Ok((Arc::new(session), channel_max))
}

pub(super) async fn send(output: &mut Output, method: &Method) -> Result<(), End> {
    let mut bytes = Vec::new();
    frame::write_method(&mut bytes, 0, method);
    write(output, &bytes).await
}

async fn write(output: &mut Output, bytes: &[u8]) -> Result<(), End> {
    output.write_all(bytes).await.and(output.flush().await).map_err(|_| End::Lost)
}

async fn next(input: &mut Input, patience: Duration) -> Result<Method, End> {
    let deadline = Instant::now() + patience;
    loop {
        match timeout_at(deadline, input.next()).await.map_err(|_| End::Lost)?? {
            (0, Frame::Method(Method::Close { .. })) => return Err(End::Closed),
            (0, Frame::Method(method)) => return Ok(method),
            (0, Frame::Heartbeat) if Instant::now() < deadline => {}
            _ => return Err(fault!(UnexpectedFrame, "the connection is not open yet").into()),
        }
    }
}

fn start(origin: &Origin) -> Method {
    let capabilities = CAPABILITIES.iter().fold(Table::default(), |table, name| table.with(name, Value::TRUE));
    let properties = Table::default()
        .with("capabilities", capabilities.value())
        .with("platform", Value::of_text("Rust"))
        .with("product", Value::of_text("Tidelog"))
        .with("version", Value::of_text(env!("CARGO_PKG_VERSION")));
    let mechanisms = if origin.certificate.is_some() { "PLAIN AMQPLAIN EXTERNAL" } else { "PLAIN AMQPLAIN" };
    Method::Start { major: 0, minor: 9, properties, mechanisms: mechanisms.into(), locales: "en_US".into() }
}

fn unexpected(method: &Method, expected: &str) -> End {
    Fault { method: method.id(), ..fault!(CommandInvalid, "expected '{expected}', not '{}'", method.name()) }.into()
}
