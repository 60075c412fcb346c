//! Calls the management API over an AMQP connection, because commands know only the main port of a broker.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use serde_json::Value;
use tidelog_amqp::listing::definitions::Request;
use tidelog_amqp::listing::wire::frame::{self, Frame, PROTOCOL_HEADER};
use tidelog_amqp::listing::wire::method::Method;
use tidelog_client::Client;
use tidelog_command::error::{AmqpError, CommandError};
use tidelog_command::session::{Connection, Trust};
use tidelog_command::terminal::{note, printable};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// A policy can need a new topic for each of a thousand queues.
const CALL_TIMEOUT: Duration = Duration::from_secs(900);

/// After this time without an answer, the command checks that the broker is alive.
const SILENCE: Duration = Duration::from_secs(15);

const FRAME_MAX: usize = Request::FRAME_MAX;

trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Stream for S {}

/// A connection that has logged in. The broker closes it if it is idle.
pub struct Management {
    address: String,
    trust: Trust,
    stream: Box<dyn Stream>,
    input: BytesMut,
}

impl Management {
    /// Connects to the first bootstrap broker that serves the API.
    pub async fn connect(connection: &Connection) -> Result<Self, CommandError> {
        let cluster = connection.cluster()?;
        let trust = connection.trust(&cluster)?;
        // This reads a token file, and explains wrong addresses and credentials as all commands do.
        connection.connect_with(|builder| builder.credentials(trust.credentials.clone())).await?;
        let mut failure = unreachable(&cluster.addresses, io::ErrorKind::AddrNotAvailable);
        for address in Client::builder(&cluster.addresses).addresses().unwrap_or_default() {
            match timeout(LOGIN_TIMEOUT, Self::log_in(&address, &trust)).await {
                Ok(Ok(management)) => return Ok(management),
                Ok(Err(error)) => failure = error,
                Err(elapsed) => failure = unreachable(&address, elapsed),
            }
        }
        Err(failure.into())
    }

    async fn ask(&mut self, request: Request) -> Result<Method, AmqpError> {
        let bytes =
            framed(&Method::Manage { method: request.method, target: request.target.into(), body: request.body });
        if bytes.len() > FRAME_MAX {
            return Err(refused(&format!("the request exceeds {FRAME_MAX} bytes")));
        }
        self.send(&bytes).await?;
        self.receive().await
    }

    pub async fn call(&mut self, request: Request) -> Result<Value, AmqpError> {
        match self.ask(request).await? {
            Method::ManageOk { status: 200..300, body } => Ok(serde_json::from_slice(&body).unwrap_or_default()),
            Method::ManageOk { body, .. } => {
                let error: Value = serde_json::from_slice(&body).unwrap_or_default();
                Err(refused(error["reason"].as_str().unwrap_or("the broker has refused the request")))
            }
            other => Err(refused(&format!("the broker has answered with {}", other.name()))),
        }
    }

    async fn log_in(address: &str, trust: &Trust) -> Result<Self, AmqpError> {
        let stream = open(address, trust).await.map_err(|error| unreachable(address, error))?;
        let mut management = Self { address: address.to_owned(), stream, trust: trust.clone(), input: BytesMut::new() };
        let token = trust.credentials.current_token();
        let login = Method::StartOk {
            properties: Default::default(),
            mechanism: if token.is_some() { "PLAIN" } else { "EXTERNAL" }.to_owned(),
            response: token.map_or_default(|token| format!("\0\0{}", token.expose())).into(),
            locale: Default::default(),
        };
        for bytes in [PROTOCOL_HEADER.to_vec(), framed(&login)] {
            management.send(&bytes).await?;
            management.receive().await?;
        }
        management.send(&framed(&Method::TuneOk { channel_max: 0, frame_max: 0, heartbeat: 0 })).await?;
        management.ask(Request::probe()).await?;
        Ok(management)
    }

    async fn send(&mut self, bytes: &[u8]) -> Result<(), AmqpError> {
        let written = self.stream.write_all(bytes).await;
        written.and(self.stream.flush().await).map_err(|error| unreachable(&self.address, error))
    }

    async fn receive(&mut self) -> Result<Method, AmqpError> {
        let read = timeout(CALL_TIMEOUT, self.read()).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        match read.map_err(|error| unreachable(&self.address, error))? {
            Method::Close { text, .. } => Err(refused(&String::from_utf8_lossy(&text.0))),
            method => Ok(method),
        }
    }

    async fn read(&mut self) -> io::Result<Method> {
        loop {
            match frame::read(&mut self.input, FRAME_MAX) {
                Ok(Some((_, Frame::Method(method)))) => return Ok(method),
                Ok(None) => {}
                _ => return Err(io::Error::other("the answer is no AMQP method")),
            }
            let Ok(read) = timeout(SILENCE, self.stream.read_buf(&mut self.input)).await else {
                self.check_alive().await?;
                note(format_args!("{} is still working on the request", self.address));
                continue;
            };
            if read? == 0 {
                return Err(io::Error::other("the connection was closed"));
            }
        }
    }

    /// Tells a long call from a broker that hangs: only the former leaves the broker free to greet a new connection.
    async fn check_alive(&self) -> io::Result<()> {
        let greeting = async {
            let mut stream = open(&self.address, &self.trust).await?;
            stream.write_all(&PROTOCOL_HEADER[..]).await?;
            stream.flush().await?;
            stream.read_u8().await
        };
        // A refusal, such as for too many connections, is a sign of life too.
        match timeout(LOGIN_TIMEOUT, greeting).await {
            Ok(_) => Ok(()),
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the broker no longer answers")),
        }
    }
}

async fn open(address: &str, trust: &Trust) -> io::Result<Box<dyn Stream>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(match &trust.tls {
        // The port accepts this name in the handshake, and then chooses the protocol by the first bytes.
        Some(tls) => Box::new(tls.encrypt(address, stream, "http/1.1").await?),
        None => Box::new(stream),
    })
}

fn framed(method: &Method) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::write_method(&mut bytes, 0, method);
    bytes
}

fn unreachable(address: &str, error: impl Into<io::Error>) -> AmqpError {
    AmqpError::Unreachable { address: address.to_owned(), error: error.into() }
}

fn refused(reason: &str) -> AmqpError {
    AmqpError::Refused { reason: printable(reason) }
}
