//! A client that sends any frame, and the methods that most tests need.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use tidelog_amqp::wire::field::Short;
use tidelog_amqp::wire::frame::{self, Frame, PROTOCOL_HEADER};
use tidelog_amqp::wire::method::Method;
use tidelog_amqp::wire::properties::Properties;
use tidelog_amqp::wire::table::{Table, Value};
use tidelog_server::Broker;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::users::PATIENCE;

pub(crate) const FRAME_MAX: usize = 128 * 1024;

/// A method that needs no permission. Its answer shows that the earlier methods have run.
pub(crate) const PROBE: Method = Method::Flow { active: true };

/// The error is the code with which the broker has closed the channel or the connection.
pub(crate) type Answer<T = Method> = Result<T, u16>;

type Arguments<'a> = &'a [(&'a str, Value<'a>)];

/// A connection that uses channel 1.
pub(crate) struct Client {
    pub(crate) stream: TcpStream,
    /// The messages and cancellations that have arrived before an answer.
    pub(crate) inbox: VecDeque<Received>,
    buffer: BytesMut,
}

#[derive(Debug)]
pub(crate) struct Received {
    pub(crate) method: Method,
    pub(crate) properties: Bytes,
    pub(crate) body: String,
}

impl Client {
    pub(crate) async fn greet(broker: &Broker, header: &[u8]) -> Self {
        let mut stream = TcpStream::connect(broker.address()).await.unwrap();
        stream.set_nodelay(true).unwrap();
        stream.write_all(header).await.unwrap();
        Self { stream, inbox: VecDeque::new(), buffer: BytesMut::new() }
    }

    pub(crate) async fn log_in(broker: &Broker, password: &str) -> Answer<Self> {
        Self::open(broker, password, "/").await
    }

    pub(crate) async fn open(broker: &Broker, password: &str, virtual_host: &str) -> Answer<Self> {
        let mut client = Self::tuned(broker, password).await?;
        let open = Method::Open { virtual_host: virtual_host.into(), capabilities: short(""), insist: false };
        client.write(&framed(0, &open)).await;
        client.answer().await?;
        client.call(Method::ChannelOpen).await.map(|_| client)
    }

    /// Returns a connection that has not opened a virtual host yet.
    pub(crate) async fn tuned(broker: &Broker, password: &str) -> Answer<Self> {
        let mut client = Self::greet(broker, &PROTOCOL_HEADER).await;
        client.answer().await?;
        let properties = table(&[("capabilities", table(&[("consumer_cancel_notify", Value::TRUE)]).value())]);
        let (mechanism, response) = ("PLAIN".into(), format!("\0guest\0{password}").into());
        client.write(&framed(0, &Method::StartOk { properties, mechanism, response, locale: short("") })).await;
        client.answer().await?;
        client.write(&framed(0, &Method::TuneOk { channel_max: 9, frame_max: 0, heartbeat: 0 })).await;
        Ok(client)
    }

    pub(crate) async fn write(&mut self, bytes: &[u8]) {
        timeout(PATIENCE, self.stream.write_all(bytes)).await.expect("the broker reads").unwrap();
    }

    pub(crate) async fn send(&mut self, method: Method) {
        self.write(&framed(1, &method)).await;
    }

    pub(crate) async fn call(&mut self, method: Method) -> Answer {
        self.send(method).await;
        self.answer().await
    }

    /// Calls methods that must succeed.
    pub(crate) async fn run(&mut self, methods: &[Method]) {
        for method in methods {
            assert_eq!(self.call(method.clone()).await.err(), None, "{method:?}");
        }
    }

    /// Returns the next answer or confirm. Opens the channel again if the broker closes it.
    pub(crate) async fn answer(&mut self) -> Answer {
        loop {
            let received = self.receive().await;
            match received.method.clone() {
                Method::Deliver { .. } | Method::Return { .. } | Method::Cancel { .. } => {
                    self.inbox.push_back(received);
                }
                method @ Method::GetOk { .. } => {
                    self.inbox.push_back(received);
                    return Ok(method);
                }
                Method::Close { code, .. } => return Err(code),
                Method::ChannelClose { code, .. } => {
                    self.send(Method::ChannelCloseOk).await;
                    return Box::pin(self.call(Method::ChannelOpen)).await.and(Err(code));
                }
                method => return Ok(method),
            }
        }
    }

    /// Waits for a message or a cancellation.
    pub(crate) async fn next(&mut self) -> Received {
        if let Some(received) = self.inbox.pop_front() { received } else { self.receive().await }
    }

    pub(crate) async fn publish(&mut self, exchange: &str, key: &str, body: &str) {
        self.write(&message(&publish(exchange, key), &Properties::default(), body)).await;
    }

    /// Returns the number of ready messages, after the earlier publishes of this channel.
    pub(crate) async fn count(&mut self, name: &str) -> Answer<u32> {
        let answer = self.call(queue(name, "passive", &[])).await?;
        if let Method::QueueDeclareOk { messages, .. } = answer { Ok(messages) } else { panic!("{answer:?}") }
    }

    /// Takes and acknowledges all ready messages.
    pub(crate) async fn drain(&mut self, name: &str) -> Vec<String> {
        while self.call(Method::Get { queue: name.into(), no_ack: true }).await.unwrap() != Method::GetEmpty {}
        self.inbox.drain(..).map(|received| received.body).collect()
    }

    pub(crate) async fn close(mut self) {
        self.write(&framed(0, &Method::Close { code: 200, text: short(""), class: 0, method: 0 })).await;
        assert_eq!(self.answer().await, Ok(Method::CloseOk));
    }

    async fn receive(&mut self) -> Received {
        let Frame::Method(method) = self.frame().await else { panic!("content without a method") };
        let mut received = Received { method, properties: Bytes::new(), body: String::new() };
        if let Method::Close { text, .. } | Method::ChannelClose { text, .. } = &received.method {
            eprintln!("closed: {text:?}");
        } else if matches!(received.method, Method::Deliver { .. } | Method::Return { .. } | Method::GetOk { .. }) {
            let Frame::Header { body_bytes, properties } = self.frame().await else { panic!("no content header") };
            received.properties = properties;
            while (received.body.len() as u64) < body_bytes {
                let Frame::Body(part) = self.frame().await else { panic!("an incomplete body") };
                received.body.push_str(str::from_utf8(&part).unwrap());
            }
        }
        received
    }

    async fn frame(&mut self) -> Frame {
        loop {
            if let Some((_, frame)) = frame::read(&mut self.buffer, FRAME_MAX).unwrap() {
                return frame;
            }
            self.buffer.reserve(FRAME_MAX);
            let read = timeout(PATIENCE, self.stream.read_buf(&mut self.buffer)).await.expect("the broker sends");
            assert_ne!(read.unwrap(), 0, "the broker has disconnected");
        }
    }
}

impl Received {
    pub(crate) fn properties(&self) -> Properties<'_> {
        Properties::read(&self.properties).unwrap()
    }
}

pub(crate) fn framed(channel: u16, method: &Method) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::write_method(&mut bytes, channel, method);
    bytes
}

/// Returns a frame with any payload.
pub(crate) fn raw(kind: u8, channel: u8, payload: &[u8]) -> Vec<u8> {
    [&[kind, 0, channel], &u32::try_from(payload.len()).unwrap().to_be_bytes()[..], payload, &[0xCE]].concat()
}

pub(crate) fn message(publish: &Method, properties: &Properties<'_>, body: &str) -> Vec<u8> {
    let mut bytes = framed(1, publish);
    frame::write_content(&mut bytes, 1, &properties.encode(), body.as_bytes(), FRAME_MAX);
    bytes
}

pub(crate) fn short(text: &str) -> Short {
    Short(text.to_owned().into())
}

pub(crate) fn table(arguments: Arguments<'_>) -> Table {
    arguments.iter().fold(Table::default(), |table, (key, value)| table.with(key, *value))
}

pub(crate) fn queue(name: &str, flag: &str, arguments: Arguments<'_>) -> Method {
    let [passive, exclusive, auto_delete] = ["passive", "exclusive", "auto-delete"].map(|it| it == flag);
    let (name, arguments) = (name.into(), table(arguments));
    Method::QueueDeclare { name, passive, durable: true, exclusive, auto_delete, no_wait: false, arguments }
}

/// Declares an exchange; passively, if `kind` is empty.
pub(crate) fn exchange(name: &str, kind: &str, arguments: Arguments<'_>) -> Method {
    let (name, kind, passive, arguments) = (name.into(), kind.into(), kind.is_empty(), table(arguments));
    let (auto_delete, internal, no_wait) = Default::default();
    Method::ExchangeDeclare { name, kind, passive, durable: true, auto_delete, internal, no_wait, arguments }
}

pub(crate) fn bind(queue: &str, exchange: &str, key: &str) -> Method {
    let (target, source) = (queue.into(), exchange.into());
    Method::QueueBind { target, source, key: short(key), no_wait: false, arguments: table(&[]) }
}

pub(crate) fn delete(queue: &str) -> Method {
    Method::QueueDelete { name: queue.into(), if_unused: false, if_empty: false, no_wait: false }
}

pub(crate) fn consume(queue: &str, flag: &str) -> Method {
    let (queue, consumer, no_ack, exclusive) = (queue.into(), queue.into(), flag == "no-ack", flag == "exclusive");
    Method::Consume { queue, consumer, no_local: false, no_ack, exclusive, no_wait: false, arguments: table(&[]) }
}

pub(crate) fn get(queue: &str) -> Method {
    Method::Get { queue: queue.into(), no_ack: false }
}

pub(crate) fn publish(exchange: &str, key: &str) -> Method {
    Method::Publish { exchange: exchange.into(), key: short(key), mandatory: true, immediate: false }
}
