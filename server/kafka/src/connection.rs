//! One connection of a Kafka client.
//!
//! Responses follow the order of their requests. Produce requests overlap, so that a batch does not wait for the sync
//! of the one before it. Any other request starts when all earlier ones are answered, as in Kafka.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Fuse, FusedFuture as _};
use tidelog_broker::access::Access;
use tidelog_broker::access::audit::Kind;
use tidelog_broker::access::identity::Identity;
use tidelog_broker::access::quota::{Rate, Usage, take};
use tidelog_broker::config::TlsMode;
use tidelog_broker::connections::{ByteStream, Caller};
use tidelog_broker::data_plane::ended;
use tidelog_broker::replicas::Node;
use tidelog_proto::security::AccessMode;
use tokio::io::{AsyncWriteExt as _, BufReader, ReadHalf, WriteHalf};
use tokio::time::timeout;

use super::added::AddedTransactions;
use super::apis::{self, APIS};
use super::call::Call;
use super::codec::{Api as _, Writer, api_versions, end_txn, fetch as fetch_messages, produce, share_fetch};
use super::fetch::{self, Fetching};
use super::frames::{self, Closing, Frame, Header, LOGIN_BYTES_MAX, Limits, REQUEST_BYTES_MAX};
use super::produce::Producing;
use super::quota::Turn;
use super::sasl::Sasl;
use super::share::{self, OwnSession};
use super::{Shared, transactions};

/// A connection without requests is closed after this time, as in Kafka.
const IDLE: Duration = Duration::from_secs(600);

/// The time for a closed socket to answer a probe: more than a round trip on most networks.
const PROBE_TIME: Duration = Duration::from_millis(100);

/// The length of a response up to this size begins with two bytes of zero.
const PROBED_BYTES_MAX: usize = u16::MAX as usize;

type Connection = Box<dyn ByteStream>;

type Input = BufReader<ReadHalf<Connection>>;

/// The state of a connection.
struct Client {
    node: Arc<Node>,
    caller: Caller,
    output: WriteHalf<Connection>,
    sasl: Sasl,
    producing: Producing,
    fetching: Fetching,
    /// The share session that this connection has opened last.
    share_session: Option<OwnSession>,
    added: Arc<AddedTransactions>,
    produce_turn: Turn,
    fetch_turn: Turn,
    shared: Arc<Shared>,
    /// The read of the next request, which owns the input until it has completed.
    reading: Fuse<BoxFuture<'static, Result<(Frame, Input), Closing>>>,
    /// A request that arrived while the one before it was served.
    next: Option<(Frame, Input)>,
    /// How many bytes of the next response were already sent as probes.
    probes: usize,
}

/// Serves a connection until it ends.
pub(crate) async fn serve(node: Arc<Node>, stream: Connection, caller: Caller, shared: Arc<Shared>) {
    let _counted = node.plane.metrics.stream("Kafka");
    let (input, output) = tokio::io::split(stream);
    let mut client = Client {
        node,
        added: Arc::new(AddedTransactions::new(&caller.origin)),
        caller,
        output,
        sasl: Sasl::new(),
        producing: Producing::default(),
        fetching: Fetching::default(),
        share_session: None,
        produce_turn: Turn::of(Rate::ProduceBytes),
        fetch_turn: Turn::of(Rate::FetchBytes),
        shared,
        reading: Fuse::terminated(),
        next: None,
        probes: 0,
    };
    client.read(BufReader::new(input));
    let Err(reason) = client.run().await;
    // The client learns no reason.
    if !matches!(reason, Closing::Ended)
        && let Some(attempts) = client.shared.disconnected.count()
    {
        tracing::warn!(client = %client.caller.origin.address, attempts, %reason, "Kafka client disconnected");
    }
    // Lets TLS send its last record.
    drop(timeout(Duration::from_secs(1), client.output.shutdown()).await);
}

impl Client {
    async fn run(&mut self) -> Result<std::convert::Infallible, Closing> {
        let (gate, origin, mut ending) = (&self.node.plane.gate, &self.caller.origin, self.node.plane.ending());
        if gate.config.tls == TlsMode::Required && !origin.is_encrypted {
            gate.record_login(Kind::Unauthenticated, None, origin.address, "(Kafka)", "no TLS");
            return Err(Closing::Unauthenticated("this broker requires TLS".to_owned()));
        }
        tokio::select! {
            () = self.node.joined() => {}
            () = ended(&mut ending) => return Err(Closing::Ended),
        }
        let bytes_max = self.node.config.connection_in_flight_bytes_max as usize;
        loop {
            if let Some((frame, input)) = self.next.take_if(|_| self.producing.has_room(bytes_max)) {
                self.handle(frame, input).await?;
                continue;
            }
            let read = tokio::select! {
                response = self.producing.next(), if !self.producing.is_idle() => {
                    self.write(response?).await?;
                    continue;
                }
                read = &mut self.reading, if !self.reading.is_terminated() => read,
                () = ended(&mut ending) => Err(Closing::Ended),
            };
            match read {
                Ok(next) => self.next = Some(next),
                // A client with acks=0 disconnects right after its last request, whose records must still be stored.
                Err(reason) => return self.drain().await.and(Err(reason)),
            }
        }
    }

    /// Begins to read the next request.
    fn read(&mut self, mut input: Input) {
        let (config, large_requests) = (&self.node.config, Arc::clone(&self.shared.large_requests));
        let is_known = self.sasl.caller().is_some() || self.caller.origin.certificate.is_some();
        let limits = if is_known || self.node.plane.gate.settings().0 != AccessMode::Login {
            Limits { bytes_max: REQUEST_BYTES_MAX, idle: IDLE, transfer: config.request_timeout }
        } else {
            Limits { bytes_max: LOGIN_BYTES_MAX, idle: config.handshake_timeout, transfer: config.handshake_timeout }
        };
        let read = async move { Ok((frames::read(&mut input, limits, &large_requests).await?, input)) };
        self.reading = read.boxed().fuse();
    }

    async fn handle(&mut self, Frame { bytes, room }: Frame, input: Input) -> Result<(), Closing> {
        if self.sasl.expects_bare_token() {
            let response = self.sasl.bare_token(&self.node, &self.caller.origin, &bytes).await?;
            self.read(input);
            return self.write(Some(response)).await;
        }
        let request_bytes = bytes.len();
        let (header, rest) = Header::read(bytes)?;
        let api = APIS.iter().find(|api| api.key == header.key);
        let api = api.ok_or(Closing::Unsupported { key: header.key, version: header.version })?;
        if api.usage != Usage::Produce {
            self.drain().await?;
        }
        if header.key == api_versions::Request::KEY {
            if let Ok(request) = header.request(rest.clone()) {
                self.producing.note_client(&request);
            }
            self.read(input);
            return self.write(Some(apis::versions(&header, rest)?)).await;
        }
        if Sasl::serves(&header) {
            let (response, outcome) = self.sasl.serve(&self.node, &self.caller.origin, &header, rest).await?;
            // The produce session holds the previous credentials.
            self.producing.end_session();
            self.read(input);
            return self.write(Some(response)).await.and(outcome);
        }
        let (access, version, address) = (self.access(api.name)?, header.version, self.caller.origin.address);
        let call = Call {
            node: Arc::clone(&self.node),
            shared: Arc::clone(&self.shared),
            added: Arc::clone(&self.added),
            access,
            version,
            client_id: header.client_id.clone(),
            address,
        };
        self.read(input);
        match api.usage {
            Usage::Produce => {
                let request = header.request(rest)?;
                self.wait_for_turn(&call, &request).await?;
                let throttle_ms = self.produce_turn.charge(&call, request_bytes);
                self.producing.push(&call, &self.caller, (header, request), (request_bytes, room), throttle_ms);
                Ok(())
            }
            usage => {
                let response = self.respond(&call, &header, rest, usage).await?;
                self.write(Some(response)).await
            }
        }
    }

    /// Waits until the caller's quota has paid for the earlier Produce requests. Fails if the client leaves meanwhile,
    /// because it sends its requests again. A client with acks=0 does not, so its requests are kept.
    ///
    /// The end of a connection may be stuck behind megabytes of requests. So the first two bytes of the response are
    /// sent ahead as probes: a closed socket answers the first with a reset, and the write of the second then fails.
    async fn wait_for_turn(&mut self, call: &Call, request: &produce::Request) -> Result<(), Closing> {
        if self.produce_turn.wait(call).is_none() {
            return Ok(());
        }
        // Earlier batches must not hold the broker's budget while this client waits.
        self.drain().await?;
        let (is_answered, mut ending) = (request.acks != 0, call.node.plane.ending());
        // A partition takes about 35 bytes of the response, plus its error message.
        let sizes = request.topic_data.iter().map(|topic| topic.name.len() + 128 * topic.partition_data.len().max(1));
        let may_probe = is_answered && sizes.sum::<usize>() < PROBED_BYTES_MAX;
        for early in [PROBE_TIME, Duration::ZERO] {
            loop {
                tokio::select! {
                    () = self.produce_turn.pass(call, early) => break,
                    read = &mut self.reading, if is_answered && !self.reading.is_terminated() => {
                        self.next = Some(read?);
                    }
                    () = ended(&mut ending) => return Err(Closing::Ended),
                }
            }
            if may_probe {
                self.send(&mut [0].as_slice()).await?;
                self.probes += 1;
            }
        }
        Ok(())
    }

    /// Serves a request that is not Produce. Gives up if the client disconnects, as the request may wait for minutes.
    async fn respond(&mut self, call: &Call, header: &Header, rest: Bytes, usage: Usage) -> Result<Writer, Closing> {
        let (fetching, turn, mut ending) = (&mut self.fetching, &mut self.fetch_turn, call.node.plane.ending());
        let share_session = &mut self.share_session;
        let mut response = std::pin::pin!(async {
            if header.key == share_fetch::Request::KEY {
                let response = share::fetch(call, share_session, turn, header.request(rest)?).boxed().await;
                return Ok(header.response::<share_fetch::Request>(&response));
            }
            if usage == Usage::Fetch {
                let response = fetch::fetch(call, fetching, turn, header.request(rest)?).await;
                return Ok(header.response::<fetch_messages::Request>(&response));
            }
            if header.key == end_txn::Request::KEY {
                let response = transactions::end(call, header.request(rest)?).boxed().await;
                return Ok(header.response::<end_txn::Request>(&response));
            }
            // A request that has to wait has taken nothing, and other connections of the user may be faster.
            while let Some(user) = call.access.identity().user().filter(|_| usage == Usage::Request)
                && let (_, Some(wait)) = take(&call.node.plane.gate, user, Rate::Requests, 1)
            {
                wait.pass().await;
            }
            Ok(apis::serve(call, header, rest)?.await)
        });
        loop {
            tokio::select! {
                biased;
                response = &mut response => return response,
                read = &mut self.reading, if !self.reading.is_terminated() => self.next = Some(read?),
                () = ended(&mut ending) => return Err(Closing::Ended),
            }
        }
    }

    /// Returns the caller of a request: the user of the last login, or else that of the certificate.
    fn access(&self, call: &'static str) -> Result<Access, Closing> {
        let (gate, origin) = (&self.node.plane.gate, &self.caller.origin);
        let refused = |reason: &str| Closing::Unauthenticated(reason.to_owned());
        let caller = match self.sasl.caller() {
            _ if self.sasl.is_in_progress() => return Err(refused("the login is not complete")),
            Some(caller) => caller.clone(),
            None => gate.authenticate(None, origin, call, false).map_err(|error| {
                match origin.certificate.is_some() || origin.certificate_fault.is_some() {
                    true => refused(&error.message),
                    false => refused("a login by SASL is required"),
                }
            })?,
        };
        if caller.identity == Identity::Anonymous {
            gate.note_anonymous(origin);
        }
        let access = Access::new(gate, caller, Some(origin.address), call).through(origin);
        access.authenticated().map(|()| access).map_err(|_| refused("its credentials have expired or are revoked"))
    }

    /// Answers all Produce requests. If the client has gone, their records are stored nevertheless.
    async fn drain(&mut self) -> Result<(), Closing> {
        let mut written = Ok(());
        while !self.producing.is_idle() {
            let response = self.producing.next().await?;
            if written.is_ok() {
                written = self.write(response).await;
            }
        }
        written
    }

    async fn write(&mut self, response: Option<Writer>) -> Result<(), Closing> {
        let Some(mut response) = response else { return Ok(()) };
        let probes = std::mem::take(&mut self.probes);
        if probes > 0 && response.remaining() > PROBED_BYTES_MAX {
            // Only hundreds of long error messages make a response this large. The client retries either way.
            return Err(Closing::Ended);
        }
        response.advance(probes);
        self.send(&mut response).await
    }

    async fn send(&mut self, bytes: &mut (impl Buf + Send)) -> Result<(), Closing> {
        let written = async {
            self.output.write_all_buf(bytes).await?;
            self.output.flush().await
        };
        Ok(timeout(IDLE, written).await.map_err(|_| Closing::Ended)??)
    }
}
