//! Reports alerts to a webhook. Each request carries one JSON object with the alerts that have fired or resolved since
//! the previous request.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use backon::{ExponentialBuilder, Retryable as _};
use bytes::Bytes;
use http::{Request, StatusCode, header};
use prometheus_client::metrics::counter::Counter;
use serde_json::{Value, json};
use tidelog_broker::access::read_secret_file;
use tidelog_broker::alert_book::AlertChange;
use tidelog_broker::config::WebhookUrl;
use tidelog_proto::ids::BrokerId;
use tidelog_proto::security::SecretFileError;
use tidelog_raft::blocking;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::protocols;

/// Capacity of the delivery queue: enough for every possible alert to fire or resolve several times.
pub(crate) const CHANGES_WAITING_MAX: usize = 1000;

/// Maximum number of alert changes in one request.
const CHANGES_PER_REQUEST_MAX: usize = 100;

/// Timeout of one request, including the time to connect.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// How many times a request is tried. The attempts span about five minutes, which gives the receiver time to restart.
const TRIES_MAX: usize = 10;

/// Delay after the first attempt; doubled after each further one.
const BACKOFF: Duration = Duration::from_secs(1);

const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// The client of a webhook.
#[derive(Debug)]
pub(crate) struct Webhook {
    pub(crate) url: WebhookUrl,
    /// Read for each request, so that the token can be replaced.
    pub(crate) token_file: Option<PathBuf>,
    pub(crate) cluster_id: String,
    pub(crate) broker_id: BrokerId,
    /// Counts the alert changes (fired or resolved) that were delivered.
    pub(crate) delivered: Counter,
    /// Counts the alert changes that could not be delivered.
    pub(crate) undelivered: Counter,
}

impl Webhook {
    /// Delivers queued changes until the channel closes.
    pub(crate) async fn run(self, mut changes: mpsc::Receiver<AlertChange>) {
        let mut waiting = Vec::new();
        while changes.recv_many(&mut waiting, CHANGES_PER_REQUEST_MAX).await > 0 {
            let count = waiting.len() as u64;
            if let Err(error) = self.deliver(self.body(&waiting)).await {
                tracing::error!(%error, alerts = count, tries = TRIES_MAX, "alerts not delivered, giving up");
                self.undelivered.inc_by(count);
            } else {
                self.delivered.inc_by(count);
            }
            waiting.clear();
        }
    }

    async fn deliver(&self, body: Bytes) -> Result<(), DeliveryError> {
        let attempt = || async {
            let status =
                timeout(ANSWER_TIMEOUT, self.post(body.clone())).await.map_err(|_| DeliveryError::Timeout)??;
            if status.is_success() { Ok(()) } else { Err(DeliveryError::Status(status)) }
        };
        let backoff =
            ExponentialBuilder::new().with_min_delay(BACKOFF).with_max_delay(BACKOFF_MAX).with_max_times(TRIES_MAX - 1);
        attempt.retry(backoff).notify(|error, _| tracing::warn!(%error, "alerts not delivered, will retry")).await
    }

    /// Sends one request. Opens a new connection each time, because requests are rare.
    async fn post(&self, body: Bytes) -> Result<StatusCode, DeliveryError> {
        let mut request = Request::post(self.url.expose().clone()).header(header::CONTENT_TYPE, "application/json");
        if let Some(path) = self.token_file.clone() {
            let token = blocking(move || read_secret_file(&path)).await.map_err(DeliveryError::Connect)?;
            request = request
                .header(header::AUTHORIZATION, format!("Bearer {}", token.map_err(DeliveryError::Token)?.expose()));
        }
        let request = request.body(body).map_err(DeliveryError::Request)?;
        protocols::send(request, 0).await.map(|(status, _)| status).map_err(DeliveryError::Connect)
    }

    /// Encodes changes as JSON, with a `text` field for chat services.
    fn body(&self, changes: &[AlertChange]) -> Bytes {
        let state = |change: &AlertChange| if change.is_firing { "firing" } else { "resolved" };
        let broker = self.broker_id.get();
        let line = |change: &AlertChange| format!("{}: broker {broker}: {}", state(change), change.alert.message);
        let object = |change: &AlertChange| {
            json!({
                "state": state(change),
                "rule": change.alert.rule.as_str(),
                "group": change.alert.group,
                "message": change.alert.message,
                "since_ms": change.alert.since_ms,
            })
        };
        let body = json!({
            "text": changes.iter().map(line).collect::<Vec<_>>().join("\n"),
            "cluster": self.cluster_id,
            "broker": broker,
            "alerts": changes.iter().map(object).collect::<Vec<Value>>(),
        });
        body.to_string().into()
    }
}

#[derive(Debug, thiserror::Error)]
enum DeliveryError {
    #[error("connection to alert_webhook failed: {0}")]
    Connect(io::Error),
    #[error("URL or token of alert_webhook is invalid: {0}")]
    Request(http::Error),
    #[error("alert_webhook_token_file: {0}")]
    Token(SecretFileError),
    #[error("alert_webhook replied {0}")]
    Status(StatusCode),
    #[error("alert_webhook did not reply within {} s", ANSWER_TIMEOUT.as_secs())]
    Timeout,
}

#[cfg(test)]
mod tests {
    use tidelog_broker::finding::AlertRule;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use tidelog_broker::alert_book::Alert;

    #[tokio::test]
    async fn failed_delivery_is_retried_with_all_changes() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/hook?token=secret", listener.local_addr().unwrap());
        let (delivered, undelivered) = (Counter::default(), Counter::default());
        let webhook = Webhook {
            token_file: None,
            url: WebhookUrl::parse(&url).unwrap(),
            cluster_id: "c".to_owned(),
            broker_id: BrokerId::new(2),
            delivered: delivered.clone(),
            undelivered: undelivered.clone(),
        };
        let (sender, changes) = mpsc::channel(CHANGES_WAITING_MAX);
        for is_firing in [true, false] {
            let (rule, message) = (AlertRule::DiskSpace, "the disk is \"full\"".to_owned());
            let alert = Alert { rule, group: None, message, since_ms: 7 };
            sender.try_send(AlertChange { alert, is_firing }).unwrap();
        }
        drop(sender);
        let delivery = tokio::spawn(webhook.run(changes));
        for status in ["503 Service Unavailable", "204 No Content"] {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = String::new();
            let body = loop {
                let mut part = [0; 1024];
                let count = stream.read(&mut part).await.unwrap();
                assert!(count > 0, "{request}");
                request.push_str(std::str::from_utf8(&part[..count]).unwrap());
                let body = request.split_once("\r\n\r\n").map(|(_, body)| serde_json::from_str::<Value>(body));
                if let Some(Ok(body)) = body {
                    break body;
                }
            };
            stream.write_all(format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n").as_bytes()).await.unwrap();
            assert!(request.starts_with("POST /hook?token=secret HTTP/1.1"), "{request}");
            assert_eq!((&body["broker"], &body["cluster"]), (&json!(2), &json!("c")));
            assert_eq!(body["alerts"][0]["state"], "firing");
            assert_eq!(body["alerts"][1]["message"], "the disk is \"full\"");
        }
        delivery.await.unwrap();
        assert_eq!((delivered.get(), undelivered.get()), (2, 0));
    }
}
