//! Deadlines of calls.

use std::sync::Arc;

use futures_util::FutureExt as _;
use http::Request;
use http_body_util::Full;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tidelog_grpc::services::broker::{BrokerService, ClusterCalls};
use tidelog_proto::api::{decode_status_details, v1};
use tidelog_proto::error_code::ErrorCode;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tonic::Status;

use crate::testing::server::{config, data_plane};
use crate::transport::grpc::{routes, serve};

/// A cluster that never responds.
#[derive(Debug)]
struct Silent;

#[tonic::async_trait]
impl ClusterCalls for Silent {
    async fn metadata(&self, _: v1::MetadataRequest) -> Result<v1::MetadataResponse, Status> {
        std::future::pending().await
    }

    async fn init_producer_id(&self) -> Result<v1::InitProducerIdResponse, Status> {
        std::future::pending().await
    }
}

/// A generated gRPC client would time out by itself and hide the broker's status, so this test uses HTTP/2
/// directly.
#[tokio::test]
async fn expired_deadline_is_reported_as_deadline_exceeded() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let plane = data_plane(config());
    let (routes, _) = routes(BrokerService::new(Arc::clone(&plane), Arc::new(Silent)));
    let (stop, stopped) = oneshot::channel::<()>();
    let server = tokio::spawn(serve(Box::new(listener), routes, Arc::clone(&plane), None, stopped.map(drop)));

    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    let connection = tokio::spawn(connection);
    let request = Request::post("http://broker/tidelog.v1.Broker/Metadata")
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("grpc-timeout", "50m")
        // Five zero bytes are the gRPC framing of one empty message.
        .body(Full::new(bytes::Bytes::from_static(&[0; 5])))
        .unwrap();
    let response = sender.send_request(request).await.unwrap();
    let status = Status::from_header_map(response.headers()).unwrap();
    assert_eq!(status.code(), tonic::Code::DeadlineExceeded);
    let error = decode_status_details(bytes::Bytes::copy_from_slice(status.details())).unwrap();
    assert_eq!(error.known_code(), Some(ErrorCode::RequestTimedOut));
    assert!(plane.metrics_text().contains("tidelog_calls_failed_total{code=\"REQUEST_TIMED_OUT\"} 1"));

    drop((sender, stop));
    connection.await.unwrap().unwrap();
    server.await.unwrap().unwrap();
}
