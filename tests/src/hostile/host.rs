//! The broker under attack, and the checks that run after each test case.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::admin_client::AdminClient;
use tidelog_proto::api::v1::broker_client::BrokerClient;
use tidelog_proto::batch::{BatchBuilder, Compression, NewRecord};
use tokio::sync::oneshot;
use tonic::transport::{Channel, Endpoint};
use tonic::{Status, Streaming};

use super::seen::{Seen, first_error};
use crate::running::{PATIENCE, Running};

/// The message size limit of the test client. It is above the broker's limit, so that the client can send oversized
/// messages.
const CLIENT_MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A topic without special configs, with two partitions.
pub(super) const PLAIN: &str = "plain";
/// A compacted topic.
pub(super) const COMPACTED: &str = "compacted";
/// A topic that limits batches to [`SMALL_BATCH_BYTES`].
pub(super) const SMALL: &str = "small";
/// The `batch_bytes_max` of [`SMALL`].
pub(super) const SMALL_BATCH_BYTES: usize = 1024;

const PARTITIONS: [(&str, u32); 4] = [(PLAIN, 0), (PLAIN, 1), (COMPACTED, 0), (SMALL, 0)];

/// The broker under attack.
pub(super) struct Host {
    running: Running,
    channel: Channel,
    /// The expected high watermark of each partition.
    ends: RefCell<BTreeMap<(&'static str, u32), u64>>,
}

/// Resources that the process uses.
pub(super) struct Resources {
    /// The number of open sockets that are connected to or from the broker.
    pub(super) connections: usize,
    pub(super) resident_bytes: u64,
}

/// Returns a batch with one keyed record, which every topic accepts.
pub(super) fn good_batch() -> Bytes {
    one_record(&NewRecord { timestamp: 1_700_000_000_000, key: Some(b"k"), value: Some(b"good"), headers: &[] })
}

pub(super) fn one_record(record: &NewRecord<'_>) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push(record).expect("it fits");
    builder.finish().expect("it has a record").into_bytes()
}

impl Host {
    pub(super) async fn start() -> Self {
        let running = Running::start(&[]).await;
        let channel = connect(running.broker.address()).await;
        let ends = PARTITIONS.into_iter().map(|partition| (partition, 0)).collect();
        let host = Self { running, channel, ends: RefCell::new(ends) };
        host.create(PLAIN, 2, None).await;
        host.create(COMPACTED, 1, Some(("cleanup_policy", "compact"))).await;
        host.create(SMALL, 1, Some(("batch_bytes_max", &SMALL_BATCH_BYTES.to_string()))).await;
        host
    }

    async fn create(&self, name: &str, partitions: u32, config: Option<(&str, &str)>) {
        let new = |(key, value): (&str, &str)| v1::NewConfig { key: key.to_owned(), value: value.to_owned() };
        let configs = config.into_iter().map(new).collect();
        let partition_count = Some(partitions);
        let topic = v1::NewTopic { name: name.to_owned(), partition_count, configs, ..Default::default() };
        let request = v1::CreateTopicsRequest { topics: vec![topic], validate_only: false };
        let created = self.admin().create_topics(request).await.expect("the broker responds");
        assert_eq!(first_error!(created, create_topics_result), Seen::Answered);
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.running.broker.address()
    }

    pub(super) fn http_address(&self) -> SocketAddr {
        self.running.broker.http_address()
    }

    pub(super) fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Opens a separate connection.
    pub(super) async fn connect(&self) -> Channel {
        connect(self.address()).await
    }

    pub(super) fn broker(&self) -> BrokerClient<Channel> {
        broker_client(self.channel())
    }

    pub(super) fn admin(&self) -> AdminClient<Channel> {
        AdminClient::new(self.channel())
    }

    /// Raises the expected high watermark of a partition after a test case has stored records.
    pub(super) fn stored(&self, topic: &'static str, partition: u32, records: u64) {
        *self.ends.borrow_mut().get_mut(&(topic, partition)).expect("a partition of the table") += records;
    }

    /// Produces one batch, and returns its result.
    pub(super) async fn produce(
        &self,
        topic: v1::TopicRef,
        partition: u32,
        record_batch: Bytes,
    ) -> Result<Seen, Status> {
        let batch = v1::ProduceBatch { topic: Some(topic), partition, record_batch, ..good() };
        self.produce_request(v1::ProduceRequest { batches: vec![batch], ..Default::default() }).await
    }

    /// Sends one request on a new stream and half-closes it. Returns the result of the last batch.
    pub(super) async fn produce_request(&self, request: v1::ProduceRequest) -> Result<Seen, Status> {
        let expected = request.batches.len();
        let mut acks = self.broker().produce(stream::iter([request])).await?.into_inner();
        let mut seen = Vec::new();
        while let Some(response) = acks.message().await? {
            seen.extend(response.acks.iter().map(ack));
        }
        assert_eq!(seen.len(), expected, "one acknowledgement per batch");
        Ok(seen.pop().unwrap_or(Seen::Answered))
    }

    /// Opens a `Fetch` stream that sends these requests and stays open.
    pub(super) async fn fetch(&self, requests: Vec<v1::FetchRequest>) -> Result<Pushed, Status> {
        let (requests, hold) = and_then_nothing(requests);
        Ok(Pushed { responses: self.broker().fetch(requests).await?.into_inner(), _hold: hold })
    }

    /// Checks that the broker has stored no unexpected records, and serves valid requests.
    pub(super) async fn check(&self, after: &str) {
        let checked = async {
            self.check_topics(after).await;
            self.check_ends(after).await;
            self.check_produce_and_fetch(after).await;
        };
        tokio::time::timeout(PATIENCE, checked)
            .await
            .unwrap_or_else(|_| panic!("{after}: the broker does not respond"));
    }

    async fn check_topics(&self, after: &str) {
        let request = v1::ListTopicsRequest { include_internal: true };
        let listed = self.admin().list_topics(request).await.expect(after).into_inner();
        let listed: Vec<(&str, u32)> =
            listed.topics.iter().map(|topic| (topic.name.as_str(), topic.partition_count)).collect();
        assert_eq!(listed, [(COMPACTED, 1), (PLAIN, 2), (SMALL, 1)], "after: {after}");
    }

    /// Checks the high watermark of every partition.
    async fn check_ends(&self, after: &str) {
        let place = Some(v1::list_offsets_query::Place::Named(v1::NamedOffset::Latest.into()));
        let queries = PARTITIONS.map(|(topic, partition)| v1::ListOffsetsQuery {
            topic: Some(by_name(topic)),
            partition,
            place,
            reader_offset: None,
        });
        let request = v1::ListOffsetsRequest { queries: queries.into(), isolation_level: 0 };
        let listed = self.broker().list_offsets(request).await.expect("the broker responds").into_inner();
        for (partition, result) in PARTITIONS.into_iter().zip(listed.results) {
            let Some(v1::list_offsets_result::Result::Listed(found)) = result.result else {
                panic!("after: {after}: {result:?}")
            };
            assert_eq!(found.offset, Some(self.ends.borrow()[&partition]), "end of {partition:?} after: {after}");
        }
    }

    async fn check_produce_and_fetch(&self, after: &str) {
        let offset = self.ends.borrow()[&(PLAIN, 0)];
        let seen = self.produce(by_name(PLAIN), 0, good_batch()).await.expect(after);
        assert_eq!(seen, Seen::Answered, "a valid batch after: {after}");
        self.stored(PLAIN, 0, 1);
        let commands = vec![open(1, PLAIN, 0, v1::fetch_open::Position::Offset(offset))];
        let mut pushed = self.fetch(vec![v1::FetchRequest { credit_bytes: 1 << 20, commands }]).await.expect(after);
        loop {
            let response = pushed.message().await.expect(after).expect("the stream is open");
            for item in response.items {
                match item.item {
                    Some(v1::fetch_item::Item::Opened(opened)) => assert_eq!(opened.position, offset),
                    Some(v1::fetch_item::Item::Batches(batches)) => {
                        assert_eq!(batches.record_batches.len(), 1, "after: {after}");
                        assert_eq!(batches.record_batches[0][21..], good_batch()[21..], "after: {after}");
                        return;
                    }
                    other => panic!("after: {after}: {other:?}"),
                }
            }
        }
    }

    /// Waits until the process has at most `count` connections to the broker.
    pub(super) async fn wait_for_connections(&self, count: usize) {
        let what = format!("the process has at most {count} connections");
        tidelog_prove::until(&what, async || (connections(self.address()) <= count).then_some(())).await;
    }

    pub(super) async fn stop(self) {
        drop(self.channel);
        tokio::time::timeout(PATIENCE, self.running.stop()).await.expect("no timeout");
    }
}

impl Resources {
    pub(super) fn of_this_process(host: &Host) -> Self {
        let statm = std::fs::read_to_string("/proc/self/statm").expect("Linux");
        let pages: u64 = statm.split(' ').nth(1).and_then(|pages| pages.parse().ok()).expect("two numbers at least");
        Self { connections: connections(host.address()), resident_bytes: pages * 4096 }
    }
}

pub(super) fn broker_client(channel: Channel) -> BrokerClient<Channel> {
    BrokerClient::new(channel)
        .max_decoding_message_size(CLIENT_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(CLIENT_MESSAGE_BYTES_MAX)
}

async fn connect(address: SocketAddr) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address");
    endpoint.connect().await.expect("the port is open")
}

/// A `Fetch` stream that stays open until this value is dropped.
pub(super) struct Pushed {
    responses: Streaming<v1::FetchResponse>,
    _hold: oneshot::Sender<()>,
}

impl Pushed {
    pub(super) async fn message(&mut self) -> Result<Option<v1::FetchResponse>, Status> {
        self.responses.message().await
    }
}

/// Returns a stream that yields these requests and then stays open until the returned sender is dropped. An endless
/// stream would leak the call: the gRPC client owns the request stream, and resets a call only when both directions are
/// dropped.
pub(super) fn and_then_nothing<T: Send + 'static>(
    requests: Vec<T>,
) -> (impl Stream<Item = T> + Send + 'static, oneshot::Sender<()>) {
    let (hold, held) = oneshot::channel();
    let nothing = stream::once(held).filter_map(|_| std::future::ready(None));
    (stream::iter(requests).chain(nothing), hold)
}

/// Counts the sockets of this process that are connected to the broker. Other tests have their own brokers.
fn connections(address: SocketAddr) -> usize {
    let port = format!(":{:04X}", address.port());
    let table = std::fs::read_to_string("/proc/self/net/tcp").expect("Linux");
    let fields = table.lines().skip(1).map(|line| line.split_whitespace().collect::<Vec<_>>());
    let connected = fields.filter(|fields| fields[1].ends_with(&port) || fields[2].ends_with(&port));
    let sockets: Vec<String> = connected.map(|fields| format!("socket:[{}]", fields[9])).collect();
    let entries = std::fs::read_dir("/proc/self/fd").expect("Linux");
    let targets = entries.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
    targets.filter(|target| sockets.iter().any(|socket| target.as_os_str() == socket.as_str())).count()
}

pub(super) fn by_name(name: &str) -> v1::TopicRef {
    v1::TopicRef { by: Some(v1::topic_ref::By::Name(name.to_owned())) }
}

/// Returns a command that opens a partition.
pub(super) fn open(fetch_id: u32, topic: &str, partition: u32, position: v1::fetch_open::Position) -> v1::FetchCommand {
    let open = v1::FetchOpen { topic: Some(by_name(topic)), partition, position: Some(position), ..Default::default() };
    v1::FetchCommand { fetch_id, command: Some(v1::fetch_command::Command::Open(open)) }
}

/// Returns a valid batch for [`PLAIN`].
pub(super) fn good() -> v1::ProduceBatch {
    let (topic, record_batch) = (Some(by_name(PLAIN)), good_batch());
    v1::ProduceBatch { correlation_id: 1, topic, partition: 0, record_batch, ..Default::default() }
}

fn ack(ack: &v1::ProduceAck) -> Seen {
    match &ack.result {
        Some(v1::produce_ack::Result::Appended(_)) => Seen::Answered,
        Some(v1::produce_ack::Result::Error(error)) => Seen::of_body(Some(error)),
        None => panic!("an acknowledgement without a result"),
    }
}
