//! The program of `docs/develop/rust/web-service.md`.

#![forbid(unsafe_code)]

use std::time::Duration;

use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use futures_util::StreamExt;
use serde::{Deserialize, Serialize};
use tidelog_client::{Client, ConsumedRecord, NewTopic, Position, Producer, Record, WorkerStatus};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

const TOPIC: &str = "purchases";

#[derive(Deserialize, Serialize)]
struct Purchase {
    customer: String,
    item: String,
}

/// What all requests share. Each field is a handle, so a clone is cheap.
#[derive(Clone)]
struct Shop {
    client: Client,
    producer: Producer,
    worker: WorkerStatus,
    shutdown: CancellationToken,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let shutdown = CancellationToken::new();
    let on_signal = shutdown.clone();
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::spawn(async move {
        terminate.recv().await;
        on_signal.cancel();
    });

    let bootstrap = std::env::var("TIDELOG_BOOTSTRAP").unwrap_or_else(|_| "127.0.0.1:7420".to_owned());
    let listen = std::env::var("LISTEN").unwrap_or_else(|_| "127.0.0.1:3000".to_owned());
    serve(Client::connect(bootstrap).await?, TcpListener::bind(listen).await?, shutdown).await?;
    println!("stopped");
    Ok(())
}

/// Runs the web server and the worker until `shutdown` is cancelled, or the worker fails.
async fn serve(client: Client, listener: TcpListener, shutdown: CancellationToken) -> anyhow::Result<()> {
    client.admin().create_topic_if_missing(NewTopic::new(TOPIC).partitions(3)).await?;
    // A caller waits for its answer, so give up after 10 s instead of the default of two minutes.
    let patience = Duration::from_secs(10);
    let producer = client.producer().max_block(patience).delivery_timeout(patience).build().await?;
    let worker = client.consumer().group("shop").subscribe([TOPIC]).start(Position::Start).worker().concurrency(8);

    let shop = Shop { client, producer: producer.clone(), worker: worker.status(), shutdown: shutdown.clone() };
    let routes = Router::new()
        .route("/purchases", post(buy))
        .route("/live", get(live))
        .route("/history", get(history))
        .route("/ready", get(ready))
        .with_state(shop);
    let serving = axum::serve(listener, routes).with_graceful_shutdown(shutdown.clone().cancelled_owned());
    let working = async {
        let worked = worker.run_until(shutdown.cancelled(), pack).await;
        shutdown.cancel(); // a failed worker stops the server too, so that the process is restarted
        worked
    };

    // The server finishes its requests, and the worker its handlers. Only then may the producer close.
    let (served, worked) = tokio::join!(serving.into_future(), working);
    let closed = producer.close().await;
    worked?;
    served?;
    Ok(closed?)
}

/// Handles each purchase in one of the service's processes.
async fn pack(record: ConsumedRecord) -> anyhow::Result<()> {
    match record.json::<Purchase>() {
        Ok(purchase) => println!("packing {} for {}", purchase.item, purchase.customer),
        Err(error) => println!("skipped {}/{} at offset {}: {error}", record.topic, record.partition, record.offset),
    }
    Ok(())
}

/// Answers once a majority of the replicas has synced the purchase.
async fn buy(State(shop): State<Shop>, Json(purchase): Json<Purchase>) -> Result<impl IntoResponse, Unavailable> {
    let record = Record::to(TOPIC).key_from(&purchase.customer).json(&purchase)?;
    let stored = shop.producer.send(record).await?.await?;
    Ok((StatusCode::CREATED, format!("stored in partition {}\n", stored.partition)))
}

/// Streams new purchases as server-sent events. Each request has its own reader, which ends with the request.
async fn live(State(shop): State<Shop>) -> Result<impl IntoResponse, Unavailable> {
    let reader = shop.client.consumer().follow(TOPIC, Position::End).build().await?;
    let events = reader.map(|next| next.map(|record| Event::default().data(text(&record))));
    // The server waits for open responses at a shutdown, so an endless stream must end itself.
    Ok(Sse::new(events.take_until(shop.shutdown.cancelled_owned())).keep_alive(KeepAlive::default()))
}

#[derive(Deserialize)]
struct Since {
    since_ms: i64,
}

/// Replays the purchases from a time until now, one in each line. It streams them, so the range may be of any size.
async fn history(State(shop): State<Shop>, Query(query): Query<Since>) -> Result<Body, Unavailable> {
    let replay = shop.client.replay(TOPIC).from(Position::Timestamp(query.since_ms)).merge_by_time().build().await?;
    Ok(Body::from_stream(replay.map(|next| next.map(|record| text(&record) + "\n"))))
}

/// The readiness probe. It calls no broker.
async fn ready(State(shop): State<Shop>) -> (StatusCode, String) {
    let code = if shop.worker.is_ready() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (code, format!("{}\n", shop.worker.state()))
}

fn text(record: &ConsumedRecord) -> String {
    String::from_utf8_lossy(record.value.as_deref().unwrap_or_default()).into_owned()
}

/// Lets `?` turn an error of the client into the status 503.
struct Unavailable(String);

impl<E: std::error::Error> From<E> for Unavailable {
    fn from(error: E) -> Self {
        Self(error.to_string())
    }
}

impl IntoResponse for Unavailable {
    fn into_response(self) -> Response {
        (StatusCode::SERVICE_UNAVAILABLE, self.0).into_response()
    }
}
