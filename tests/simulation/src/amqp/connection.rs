//! An AMQP connection with one channel. Unlike the client of `tests/protocols`, it expects to be cut off.
//!
//! The simulated network does not repeat a lost segment, so only heartbeats tell either side that a connection is dead.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use tidelog_amqp::wire::field::Short;
use tidelog_amqp::wire::frame::{self, Frame, HEARTBEAT, PROTOCOL_HEADER};
use tidelog_amqp::wire::method::Method;
use tidelog_amqp::wire::properties::Properties;
use tidelog_amqp::wire::table::Table;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, Interval, interval, sleep_until, timeout};
use turmoil::net::TcpStream;

use crate::network;

const CHANNEL: u16 = 1;

const FRAME_MAX: usize = 128 * 1024;

const HEARTBEAT_SECONDS: u16 = 2;

/// How long the broker may be silent: two heartbeats, as the specification has it.
const SILENCE_MAX: Duration = Duration::from_secs(2 * HEARTBEAT_SECONDS as u64);

/// How long a method may wait for its answer. Another broker may answer sooner.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// After any error, the connection must be dropped. A frame that violates the protocol is a panic, which fails the run.
pub(super) struct Connection {
    stream: TcpStream,
    buffer: BytesMut,
    heartbeats: Interval,
    last_read: Instant,
}

pub(super) struct Received {
    pub(super) method: Method,
    /// Empty unless the method is a delivery.
    pub(super) body: Vec<u8>,
}

impl Connection {
    /// Connects to a broker, and opens the channel.
    pub(super) async fn open(address: String) -> io::Result<Self> {
        let mut stream = timeout(SILENCE_MAX, network::connect(address)).await??;
        stream.write_all(&PROTOCOL_HEADER).await?;
        let period = SILENCE_MAX / 4;
        let mut heartbeats = interval(period);
        heartbeats.reset();
        let mut connection = Self { stream, buffer: BytesMut::new(), heartbeats, last_read: Instant::now() };

        let login = Method::StartOk {
            properties: Table::default(),
            mechanism: "PLAIN".into(),
            response: "\0guest\0guest".into(),
            locale: Short::default(),
        };
        connection.answer().await?;
        connection.send_on(0, &login).await?;
        connection.answer().await?;
        connection.send_on(0, &Method::TuneOk { channel_max: 1, frame_max: 0, heartbeat: HEARTBEAT_SECONDS }).await?;
        let open = Method::Open { virtual_host: "/".into(), capabilities: Short::default(), insist: false };
        connection.send_on(0, &open).await?;
        connection.answer().await?;

        connection.call(&Method::ChannelOpen).await?;
        Ok(connection)
    }

    pub(super) async fn send(&mut self, method: &Method) -> io::Result<()> {
        self.send_on(CHANNEL, method).await
    }

    /// Sends a method, and waits for its answer. Call it only while no delivery or confirm can arrive.
    pub(super) async fn call(&mut self, method: &Method) -> io::Result<()> {
        self.send(method).await?;
        self.answer().await.map(drop)
    }

    pub(super) async fn publish(&mut self, exchange: &str, body: &[u8]) -> io::Result<()> {
        let key = Short::default();
        let publish = Method::Publish { exchange: exchange.into(), key, mandatory: false, immediate: false };
        let mut bytes = Vec::new();
        frame::write_method(&mut bytes, CHANNEL, &publish);
        frame::write_content(&mut bytes, CHANNEL, &Properties::default().encode(), body, FRAME_MAX);
        self.stream.write_all(&bytes).await
    }

    /// Returns the next method, or `None` at the deadline. Fails if the broker closes the channel or the connection.
    pub(super) async fn receive(&mut self, deadline: Instant) -> io::Result<Option<Received>> {
        let method = match self.frame(deadline).await? {
            None => return Ok(None),
            Some(Frame::Method(method)) => method,
            Some(other) => panic!("content without a method: {other:?}"),
        };
        let body = match &method {
            Method::Close { text, .. } | Method::ChannelClose { text, .. } => {
                return Err(io::Error::other(String::from_utf8_lossy(&text.0)));
            }
            Method::Deliver { .. } => self.content().await?,
            _ => Vec::new(),
        };
        Ok(Some(Received { method, body }))
    }

    /// Closes the connection in order. The broker requeues the deliveries that arrive meanwhile.
    pub(super) async fn close(mut self) -> io::Result<()> {
        self.send_on(0, &Method::Close { code: 200, text: Short::default(), class: 0, method: 0 }).await?;
        while self.answer().await? != Method::CloseOk {}
        Ok(())
    }

    async fn send_on(&mut self, channel: u16, method: &Method) -> io::Result<()> {
        let mut bytes = Vec::new();
        frame::write_method(&mut bytes, channel, method);
        self.stream.write_all(&bytes).await
    }

    async fn answer(&mut self) -> io::Result<Method> {
        let received = self.receive(Instant::now() + CALL_TIMEOUT).await?;
        Ok(received.ok_or(io::ErrorKind::TimedOut)?.method)
    }

    async fn content(&mut self) -> io::Result<Vec<u8>> {
        let deadline = Instant::now() + CALL_TIMEOUT;
        let header = self.frame(deadline).await?.ok_or(io::ErrorKind::TimedOut)?;
        let Frame::Header { body_bytes, .. } = header else { panic!("a delivery lacks its header: {header:?}") };

        let mut body = Vec::new();
        while (body.len() as u64) < body_bytes {
            match self.frame(deadline).await?.ok_or(io::ErrorKind::TimedOut)? {
                Frame::Body(part) => body.extend_from_slice(&part),
                other => panic!("a delivery lacks a part of its body: {other:?}"),
            }
        }
        Ok(body)
    }

    /// Returns the next frame that is no heartbeat, or `None` at the deadline. Sends heartbeats meanwhile.
    async fn frame(&mut self, deadline: Instant) -> io::Result<Option<Frame>> {
        loop {
            match frame::read(&mut self.buffer, FRAME_MAX).expect("the broker sends valid frames") {
                Some((_, Frame::Heartbeat)) => continue,
                Some((_, frame)) => return Ok(Some(frame)),
                None => {}
            }
            tokio::select! {
                biased;
                _ = self.heartbeats.tick() => {
                    if self.last_read.elapsed() > SILENCE_MAX {
                        return Err(io::ErrorKind::TimedOut.into());
                    }
                    self.stream.write_all(&HEARTBEAT).await?;
                }
                read = self.stream.read_buf(&mut self.buffer) => {
                    if read? == 0 {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                    self.last_read = Instant::now();
                }
                () = sleep_until(deadline) => return Ok(None),
            }
        }
    }
}
