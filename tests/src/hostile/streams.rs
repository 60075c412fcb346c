//! Streams and connections that are opened and abandoned.

use futures_util::stream;
use tidelog_proto::api::v1;
use tokio::net::TcpStream;
use tonic::Code;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

use super::host::{Host, and_then_nothing, broker_client};
use super::row::Row;
use super::seen::{Seen, answered};

/// Calls per connection. The broker allows 128.
const CALLS: usize = 100;

/// Number of connections that are opened but send nothing.
const SILENT: usize = 200;

pub(super) fn rows() -> Vec<Row> {
    vec![
        Row::new("200 streams that are opened, never used and dropped", Seen::Answered, async |host: &Host| {
            let (producing, fetching) = (host.connect().await, host.connect().await);
            let (mut acks, mut pushed) = (Vec::new(), Vec::new());
            for _ in 0..CALLS {
                let (stream, hold) = and_then_nothing::<v1::ProduceRequest>(vec![]);
                acks.push((broker_client(producing.clone()).produce(stream).await?, hold));
                let (stream, hold) = and_then_nothing::<v1::FetchRequest>(vec![]);
                pushed.push((broker_client(fetching.clone()).fetch(stream).await?, hold));
            }
            Ok(Seen::Answered)
        }),
        Row::new("200 streams that are half-closed at once", Seen::Answered, async |host: &Host| {
            let channel = host.connect().await;
            for _ in 0..CALLS {
                let mut client = broker_client(channel.clone());
                assert!(client.produce(stream::empty()).await?.into_inner().message().await?.is_none());
                assert!(client.fetch(stream::empty()).await?.into_inner().message().await?.is_none());
            }
            Ok(Seen::Answered)
        }),
        Row::new("200 silent connections that close", Seen::Answered, async |host: &Host| {
            let silent = (0..SILENT).map(|_| TcpStream::connect(host.address()));
            let _silent = futures_util::future::try_join_all(silent).await.expect("the port is open");
            // The broker must still serve other clients while the silent connections are open.
            host.check("200 silent connections").await;
            Ok(Seen::Answered)
        }),
        health("a missing service", Code::NotFound, 1000),
        health("a name of 100 KiB", Code::OutOfRange, 100 << 10),
        reflection("a missing file", Seen::Status(Code::NotFound), "../../etc/passwd".to_owned()),
        reflection("a name of 100 KiB", Seen::Nothing, "x".repeat(100 << 10)),
    ]
}

fn health(what: &str, must: Code, name_bytes: usize) -> Row {
    Row::new(format!("Health of {what}"), Seen::Status(must), async move |host: &Host| {
        let request = HealthCheckRequest { service: "x".repeat(name_bytes) };
        HealthClient::new(host.channel()).check(request).await.map(answered)
    })
}

fn reflection(what: &str, must: Seen, name: String) -> Row {
    Row::new(format!("Reflection of {what}"), must, async move |host: &Host| {
        let message_request = Some(MessageRequest::FileByFilename(name));
        let request = ServerReflectionRequest { host: String::new(), message_request };
        let mut client = ServerReflectionClient::new(host.channel());
        let mut answers = client.server_reflection_info(stream::iter([request])).await?.into_inner();
        Ok(match answers.message().await?.map(|answer| answer.message_response) {
            Some(Some(MessageResponse::ErrorResponse(error))) => Seen::Status(Code::from_i32(error.error_code)),
            Some(_) => Seen::Answered,
            None => Seen::Nothing,
        })
    })
}
