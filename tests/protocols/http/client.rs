//! A client of the HTTP API, its event streams and its WebSocket.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{SinkExt, StreamExt};
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::upgrade::Upgraded;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

pub(crate) const LINES: &str = "content-type: application/x-ndjson";

/// With the example key of RFC 6455.
pub(crate) const UPGRADE: &str =
    "connection: upgrade\nupgrade: websocket\nsec-websocket-version: 13\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==";

#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) address: SocketAddr,
    pub(crate) headers: Vec<String>,
    pub(crate) is_http2: bool,
}

#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) text: String,
}

/// Server-sent events get the form of those of a WebSocket.
pub(crate) enum Events {
    Sent(Incoming, VecDeque<Value>),
    Socket(Box<WebSocketStream<TokioIo<Upgraded>>>),
}

impl Caller {
    /// Adds or replaces headers, one in each line.
    pub(crate) fn with(&self, lines: &str) -> Self {
        Self { headers: self.headers.iter().cloned().chain(lines.lines().map(String::from)).collect(), ..*self }
    }

    pub(crate) fn bearing(&self, token: &str) -> Self {
        self.with(&format!("authorization: Bearer {token}"))
    }

    pub(crate) fn http2(&self) -> Self {
        Self { is_http2: true, ..self.clone() }
    }

    /// Sends `METHOD PATH BODY`, where the path lacks `/v1/`. Leaves out the body of a stream.
    pub(crate) fn call(&self, request: &str) -> BoxFuture<'_, Reply> {
        let request = request.to_owned();
        Box::pin(async move {
            let (head, body) = self.send(&request).await.into_parts();
            let is_stream = head.headers.contains_key("x-accel-buffering");
            let body = if is_stream { Bytes::new() } else { soon("a body", body.collect()).await.unwrap().to_bytes() };
            Reply { status: head.status.as_u16(), headers: head.headers, text: String::from_utf8(body.into()).unwrap() }
        })
    }

    /// Sends a request, and checks its status and a part of its body.
    pub(crate) async fn expect(&self, request: &str, status: u16, part: &str) -> Reply {
        let reply = self.call(request).await;
        assert!(reply.status == status && reply.text.contains(part), "{request:.200}: not {status} {part}: {reply:?}");
        reply
    }

    /// Checks rows of `REQUEST => STATUS PART`.
    pub(crate) async fn check(&self, rows: &str) {
        for (request, expected) in rows.lines().map(|row| row.trim().split_once(" => ").unwrap()) {
            self.expect(request, expected[..3].parse().unwrap(), expected[3..].trim()).await;
        }
    }

    /// Writes a record to `t` for each word, which is its value. The first letter is its key.
    pub(crate) async fn write(&self, words: &str) {
        let lines: String = words.split(' ').map(|it| json!({ "key": it[..1], "value": it }).to_string()).collect();
        self.with(LINES).expect(&format!("POST topics/t/records {lines}"), 200, "").await;
    }

    pub(crate) async fn read(&self, query: &str) -> Reply {
        self.expect(&format!("GET topics/t/records?{query}"), 200, "").await
    }

    /// Returns the receipt of the next job of `q`, which must contain `part`.
    pub(crate) async fn receive(&self, part: &str) -> String {
        self.expect("POST queues/q/receive?wait=30s", 200, part).await.all("receipt")
    }

    /// Returns a ticket for all uses of the keys of `t` that start with `a`, and for reading `b`.
    pub(crate) async fn ticket(&self, subject: &str, lifetime: &str) -> String {
        let rooms = json!({ "topic": "t", "prefix": "a", "read": true, "write": true, "presence": true });
        let grants = [rooms, json!({ "topic": "t", "keys": ["b"], "read": true })];
        let body = json!({ "subject": subject, "lifetime": lifetime, "grants": grants });
        self.expect(&format!("POST tickets {body}"), 200, "").await.all("ticket")
    }

    /// Follows `t`, and checks the first events.
    pub(crate) async fn follow(&self, query: &str, first: &str) -> Events {
        let (head, body) = self.send(&format!("GET topics/t/events?{query}")).await.into_parts();
        assert_eq!(head.status, 200, "{:?}", body.collect().await);
        let mut events = Events::Sent(body, VecDeque::new());
        events.expect(first).await;
        events
    }

    /// Opens a WebSocket whose subscription `s` follows the key `a` of `t`.
    pub(crate) async fn socket(&self) -> Events {
        let response = self.with(UPGRADE).send("GET socket").await;
        assert_eq!(response.headers()["sec-websocket-accept"], "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        let stream = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
        // The broker would keep the memory of a larger frame.
        let config = Some(WebSocketConfig::default().max_frame_size(Some(8192)));
        let mut socket = Events::Socket(WebSocketStream::from_raw_socket(stream, Role::Client, config).await.into());
        socket.run(r#"{"type":"subscribe","id":"s","topic":"t","keys":["a"]}"#, "s:live").await;
        socket
    }

    /// Sends bytes, closes its side of the connection, and returns the whole answer.
    pub(crate) async fn raw(&self, request: &[u8]) -> String {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        stream.write_all(request).await.unwrap();
        // The broker may have reset the connection already.
        drop(stream.shutdown().await);
        let mut answer = Vec::new();
        drop(soon("the end of the answer", stream.read_to_end(&mut answer)).await);
        String::from_utf8_lossy(&answer).into_owned()
    }

    async fn send(&self, text: &str) -> Response<Incoming> {
        let mut parts = text.splitn(3, ' ');
        let [method, path, body] = std::array::from_fn(|_| parts.next().unwrap_or_default());
        let uri = format!("{}/v1/{path}", if self.is_http2 { "http://localhost" } else { "" });
        let request = Request::builder().method(method).uri(uri).header("host", "localhost");
        let mut request = request.body(Full::<Bytes>::from(body.to_owned())).unwrap();
        for (name, value) in self.headers.iter().map(|line| line.split_once(": ").unwrap()) {
            request.headers_mut().insert(name.parse::<http::HeaderName>().unwrap(), value.parse().unwrap());
        }
        let stream = TokioIo::new(TcpStream::connect(self.address).await.unwrap());
        stream.inner().set_nodelay(true).unwrap();
        if self.is_http2 {
            let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
            tokio::spawn(connection);
            return soon(path, sender.send_request(request)).await.unwrap();
        }
        let (mut sender, connection) = http1::handshake(stream).await.unwrap();
        tokio::spawn(connection.with_upgrades());
        soon(path, sender.send_request(request)).await.unwrap()
    }
}

impl Reply {
    /// Returns a field of each line, with spaces between them.
    pub(crate) fn all(&self, field: &str) -> String {
        self.text.lines().map(|line| plain(&line.parse::<Value>().unwrap()[field])).collect::<Vec<_>>().join(" ")
    }

    /// Returns the query that continues a read.
    pub(crate) fn onward(&self) -> String {
        format!("from={}", self.headers["tidelog-cursor"].to_str().unwrap())
    }
}

impl Events {
    /// Returns the next event but those that depend on time, and an event `end` at a clean end.
    pub(crate) fn next(&mut self) -> BoxFuture<'_, Value> {
        Box::pin(soon("an event", async {
            loop {
                let event = self.any().await.unwrap_or_else(|| json!({ "event": "end" }));
                if !matches!(event["event"].as_str(), Some("cursor" | "held" | "ping")) {
                    return event;
                }
            }
        }))
    }

    /// Checks the next events, and returns the last. Each is a word: `ID:EVENT:DETAIL`, or `ID:VALUE` for a record.
    pub(crate) async fn expect(&mut self, words: &str) -> Value {
        let mut event = Value::Null;
        for word in words.split_whitespace() {
            event = self.next().await;
            let details = ["value", "subject", "subjects", "code"].map(|field| &event["data"][field]);
            let parts = [&event["id"], &event["event"]].into_iter().chain(details);
            let found: Vec<_> = parts.filter(|it| !it.is_null() && *it != "message").map(plain).collect();
            assert!(found.join(":") == word, "expected {word} of {words}, found {:.400}", event.to_string());
        }
        event
    }

    /// Sends a command, and checks the next events.
    pub(crate) async fn run(&mut self, command: &str, words: &str) -> Value {
        let Self::Socket(socket) = self else { panic!("only a WebSocket takes commands") };
        socket.send(Message::text(command)).await.unwrap();
        self.expect(words).await
    }

    pub(crate) async fn any(&mut self) -> Option<Value> {
        let (body, ready) = match self {
            Self::Sent(body, ready) => (body, ready),
            Self::Socket(socket) => {
                return match socket.next().await.unwrap().unwrap() {
                    Message::Text(text) => Some(text.parse().unwrap()),
                    message => message.is_ping().then(|| json!({ "event": "ping" })),
                };
            }
        };
        let mut bytes = Vec::new();
        while ready.is_empty() && !bytes.ends_with(b"\n\n") {
            bytes.extend_from_slice(body.frame().await?.unwrap().data_ref().unwrap());
        }
        let mut event = json!({ "event": "message" });
        for line in str::from_utf8(&bytes).unwrap().lines() {
            assert!(!line.contains('\u{2028}'), "some clients would split this line: {line}");
            match line.split_once(": ") {
                Some(("data", data)) => event["data"] = data.parse().unwrap(),
                Some((name, value)) => event[if name == "id" { "cursor" } else { name }] = value.into(),
                None => ready.push_back(std::mem::replace(&mut event, json!({ "event": "message" }))),
            }
        }
        ready.pop_front()
    }
}

pub(crate) fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), String::from)
}

pub(crate) async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    let result = tokio::time::timeout(Duration::from_secs(40), future).await;
    result.unwrap_or_else(|_| panic!("timed out waiting for {what}"))
}
