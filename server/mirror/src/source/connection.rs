//! A connection to one broker of the source, with one request at a time. After an error, it must be dropped.

use std::io;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use tidelog_kafka::codec::{Api, Reader, Wire, Writer, api_versions, sasl_authenticate, sasl_handshake};
use tidelog_proto::security::scram::{ClientLogin, Mechanism};
use tidelog_raft::blocking;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::error::SourceError;
use super::file::{Login, SourceFile};
use super::network::{self, Stream};

/// How long the source may be silent. A large response may take longer as a whole.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Exceeds the largest batch that Kafka takes by default, so that such a batch is reported with its offset.
const RESPONSE_BYTES_MAX: usize = 128 * 1024 * 1024;

/// Enough for the metadata of 200,000 partitions.
const RESPONSE_ELEMENTS_MAX: usize = 2_000_000;

pub(super) struct Connection {
    address: String,
    stream: Box<dyn Stream>,
    versions: Vec<api_versions::ApiVersion>,
    correlation_id: i32,
    /// Advice for the operator if the source closes the connection. Brokers do that without an error when a client
    /// lacks TLS or a login.
    hint: &'static str,
}

impl Connection {
    pub(super) async fn open(file: &SourceFile, address: &str) -> Result<Self, SourceError> {
        let connected = in_time(async {
            let stream = network::connect(address).await?;
            Ok(match &file.tls {
                Some(tls) => Box::new(tls.encrypt(address, stream, "").await?) as Box<dyn Stream>,
                None => stream,
            })
        });
        let unreachable =
            |error: io::Error| SourceError::Unreachable { address: address.to_owned(), reason: error.to_string() };
        let stream = connected.await.map_err(unreachable)?;

        let hint = if file.tls.is_none() { "; it may need tls = true" } else { "; it may need a client certificate" };
        let mut connection =
            Self { address: address.to_owned(), stream, versions: Vec::new(), correlation_id: 0, hint };
        connection.versions = connection.call_as(&api_versions::Request::default(), 0).await?.api_keys;
        match &file.login {
            Some(login) => connection.log_in(login).await?,
            None => connection.hint = "; it may need a user and a password",
        }
        Ok(connection)
    }

    /// Sends a request in the highest version up to `version_max` that both sides have.
    pub(super) async fn call<A: Api>(&mut self, request: &A, version_max: i16) -> Result<A::Response, SourceError> {
        let theirs = self.versions.iter().find(|api| api.api_key == A::KEY);
        let version = theirs.map(|api| api.max_version.min(version_max).min(*A::VERSIONS.end()));
        self.call_as(request, version.filter(|it| A::VERSIONS.contains(it)).ok_or(SourceError::TooOld(A::NAME))?).await
    }

    async fn call_as<A: Api>(&mut self, request: &A, version: i16) -> Result<A::Response, SourceError> {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let is_flexible = version >= A::FLEXIBLE;
        // The client ID is never compact.
        let mut writer = Writer::new(version, false);
        A::KEY.write(&mut writer);
        version.write(&mut writer);
        self.correlation_id.write(&mut writer);
        "tidelog-mirror".to_owned().write(&mut writer);
        writer.is_flexible = is_flexible;
        writer.end_struct();
        request.write(&mut writer);

        let response = self.exchange(&writer.framed().into_bytes()).await.map_err(|error| self.unreachable(&error))?;
        self.hint = "";
        let mut reader = Reader { elements_left: RESPONSE_ELEMENTS_MAX, ..Reader::new(response, version, is_flexible) };
        let malformed = |reason: String| SourceError::Malformed { address: self.address.clone(), reason };
        if reader.read() != Ok(self.correlation_id) {
            return Err(malformed("it answers another request".to_owned()));
        }
        reader.end_struct().and_then(|()| reader.read()).map_err(|error| malformed(error.to_string()))
    }

    /// Writes a request, and reads the bytes of its response.
    async fn exchange(&mut self, request: &[u8]) -> io::Result<Bytes> {
        in_time(self.stream.write_all(request)).await?;
        in_time(self.stream.flush()).await?;

        let length = in_time(self.stream.read_u32()).await? as usize;
        if length > RESPONSE_BYTES_MAX {
            return Err(io::Error::other("its response is not Kafka's protocol, or exceeds 128 MiB"));
        }
        let mut response = BytesMut::with_capacity(length).limit(length);
        while response.has_remaining_mut() {
            if in_time(self.stream.read_buf(&mut response)).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(response.into_inner().freeze())
    }

    fn unreachable(&self, error: &io::Error) -> SourceError {
        let reason = match error.kind() {
            io::ErrorKind::TimedOut => error.to_string(),
            io::ErrorKind::UnexpectedEof => format!("it has closed the connection{}", self.hint),
            _ => format!("{error}{}", self.hint),
        };
        SourceError::Unreachable { address: self.address.clone(), reason }
    }

    async fn log_in(&mut self, login: &Login) -> Result<(), SourceError> {
        let name = login.scram.map_or("PLAIN", Mechanism::name);
        let answer = self.call(&sasl_handshake::Request { mechanism: name.to_owned() }, 1).await?;
        if answer.error_code != 0 {
            let offered = if answer.mechanisms.is_empty() { "no logins".into() } else { answer.mechanisms.join(", ") };
            return Err(self.refused(format!("the mechanism is {name}, but it takes {offered}")));
        }

        let Some(mechanism) = login.scram else {
            return self.authenticate(format!("\0{}\0{}", login.user, login.password.expose())).await.map(drop);
        };
        let (scram, first) = ClientLogin::start_as(mechanism, &login.user);
        let challenge = self.authenticate(first).await?;
        let password = login.password.clone();
        let answered =
            blocking(move || scram.answer(&password, &challenge)).await.map_err(|error| self.refused(error))?;
        let (signature, proof) = answered.map_err(|error| self.refused(error))?;
        signature.check(&self.authenticate(proof).await?).map_err(|error| self.refused(error))
    }

    async fn authenticate(&mut self, message: String) -> Result<String, SourceError> {
        let answer = self.call(&sasl_authenticate::Request { auth_bytes: message.into() }, 2).await?;
        if answer.error_code != 0 {
            return Err(self.refused(answer.error_message.unwrap_or_else(|| format!("error {}", answer.error_code))));
        }
        Ok(String::from_utf8_lossy(&answer.auth_bytes).into_owned())
    }

    fn refused(&self, reason: impl ToString) -> SourceError {
        SourceError::Login { address: self.address.clone(), reason: reason.to_string() }
    }
}

async fn in_time<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let silent = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {} s", SILENCE_MAX.as_secs()));
    timeout(SILENCE_MAX, work).await.map_err(silent)?
}
