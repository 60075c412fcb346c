//! A baseline server that measures gRPC alone. It uses a broker's messages and transport settings, but either discards
//! batches or writes them to plain files.
//!
//! Like a broker, the server runs in its own process: the benchmark starts its own executable with the hidden command
//! `serve-bare`.

use std::net::SocketAddr;
use std::pin::Pin;

use bytes::Bytes;
use clap::Args;
use futures_util::{Stream, StreamExt, stream};
use tidelog_benches::Outcome;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::broker_server::{Broker, BrokerServer};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};

use crate::bare_client::{FRAME_BYTES, MESSAGE_BYTES_MAX};
use crate::bare_store::{BareStore, Storing};

/// Runs the baseline gRPC server until the process receives a signal.
#[derive(Clone, Debug, Args)]
pub(crate) struct ServeBare {
    /// Size of each batch that consumers receive.
    #[arg(long)]
    pub(crate) batch_bytes: usize,
    /// Batches per message to a consumer.
    #[arg(long)]
    pub(crate) batches_per_message: usize,
    /// Files that store batches before their acknowledgement. Without files, batches are discarded.
    #[command(flatten)]
    pub(crate) store: Option<BareStore>,
}

type Responses<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Acknowledges all produced batches, and sends the same batch to consumers repeatedly.
#[derive(Clone, Debug)]
struct BareBroker {
    response: v1::FetchResponse,
    response_batch_bytes: u64,
    store: Option<BareStore>,
}

impl ServeBare {
    pub(crate) fn run(self) -> Outcome<()> {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
        runtime.block_on(self.serve())
    }

    async fn serve(self) -> Outcome<()> {
        let mut terminate = signal(SignalKind::terminate())?;
        let listener = TcpListener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await?;
        println!("{}", listener.local_addr()?);
        let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
        let broker = BrokerServer::new(BareBroker::new(self))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let server = Server::builder().accept_http1(false).max_frame_size(FRAME_BYTES).add_service(broker);
        tokio::select! {
            served = server.serve_with_incoming(incoming) => Ok(served?),
            _ = terminate.recv() => Ok(()),
        }
    }
}

impl BareBroker {
    fn new(serve: ServeBare) -> Self {
        let batch = Bytes::from(vec![b'x'; serve.batch_bytes]);
        let batches =
            v1::FetchBatches { record_batches: vec![batch; serve.batches_per_message], ..v1::FetchBatches::default() };
        let item = Some(v1::fetch_item::Item::Batches(batches));
        let response = v1::FetchResponse { items: vec![v1::FetchItem { fetch_id: 1, generation: 1, item }] };
        Self {
            response,
            response_batch_bytes: (serve.batch_bytes * serve.batches_per_message) as u64,
            store: serve.store,
        }
    }
}

impl Broker for BareBroker {
    type ProduceStream = Responses<v1::ProduceResponse>;
    type FetchStream = Responses<v1::FetchResponse>;
    type FetchRecordsStream = Responses<v1::FetchRecordsResponse>;

    async fn produce(
        &self,
        request: Request<Streaming<v1::ProduceRequest>>,
    ) -> Result<Response<Self::ProduceStream>, Status> {
        let requests = request.into_inner();
        let Some(store) = &self.store else {
            let ids = |request: v1::ProduceRequest| request.batches.iter().map(|batch| batch.correlation_id).collect();
            return Ok(Response::new(Box::pin(requests.map(move |request| request.map(|request| acks(ids(request)))))));
        };
        let Storing { batches, stored } = store.start()?;
        tokio::spawn(store_all(requests, batches));
        let acks = stream::unfold(stored, |mut stored| async { Some((Ok(acks(stored.recv().await?)), stored)) });
        Ok(Response::new(Box::pin(acks)))
    }

    /// Sends batches until the credit of the first request is used up.
    async fn fetch(
        &self,
        request: Request<Streaming<v1::FetchRequest>>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        let first = request.into_inner().message().await?.unwrap_or_default();
        let count = u64::from(first.credit_bytes).div_ceil(self.response_batch_bytes.max(1));
        let responses = stream::repeat(self.response.clone()).take(usize::try_from(count).unwrap_or(usize::MAX));
        Ok(Response::new(Box::pin(responses.map(Ok))))
    }

    async fn list_offsets(
        &self,
        _: Request<v1::ListOffsetsRequest>,
    ) -> Result<Response<v1::ListOffsetsResponse>, Status> {
        Err(Status::unimplemented(STORES_NOTHING))
    }

    async fn metadata(&self, _: Request<v1::MetadataRequest>) -> Result<Response<v1::MetadataResponse>, Status> {
        Err(Status::unimplemented(STORES_NOTHING))
    }

    async fn init_producer_id(
        &self,
        _: Request<v1::InitProducerIdRequest>,
    ) -> Result<Response<v1::InitProducerIdResponse>, Status> {
        Err(Status::unimplemented(STORES_NOTHING))
    }

    async fn produce_records(
        &self,
        _: Request<v1::ProduceRecordsRequest>,
    ) -> Result<Response<v1::ProduceRecordsResponse>, Status> {
        Err(Status::unimplemented(STORES_NOTHING))
    }

    async fn fetch_records(
        &self,
        _: Request<v1::FetchRecordsRequest>,
    ) -> Result<Response<Self::FetchRecordsStream>, Status> {
        Err(Status::unimplemented(STORES_NOTHING))
    }
}

/// Error message for all other calls.
const STORES_NOTHING: &str = "this benchmark server supports only produce and fetch";

/// Forwards batches until the client closes the stream or a batch cannot be stored.
async fn store_all(mut requests: Streaming<v1::ProduceRequest>, batches: mpsc::Sender<v1::ProduceBatch>) {
    while let Ok(Some(request)) = requests.message().await {
        for batch in request.batches {
            if batches.send(batch).await.is_err() {
                return;
            }
        }
    }
}

fn acks(correlation_ids: Vec<u64>) -> v1::ProduceResponse {
    let ack = |correlation_id| {
        let appended = v1::AppendedBatch { acks_reached: v1::Acks::All.into(), ..v1::AppendedBatch::default() };
        v1::ProduceAck { correlation_id, result: Some(v1::produce_ack::Result::Appended(appended)) }
    };
    v1::ProduceResponse { acks: correlation_ids.into_iter().map(ack).collect() }
}
