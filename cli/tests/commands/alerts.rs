//! Alerts, as shown by `alert list` and the console, and as sent to the webhook.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;

use serde_json::{Value, json};
use tidelog_testkit::{PATIENCE, poll};

use crate::broker::Broker;
use crate::http::get;

/// Waits until the webhook is called, and returns the body of the request.
fn next_notification(webhook: &TcpListener) -> Value {
    let (mut stream, _) = poll("the webhook is called", || webhook.accept().ok());
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let (mut request, mut part) = (String::new(), [0; 4096]);
    loop {
        let count = stream.read(&mut part).unwrap();
        assert!(count > 0, "{request}");
        request.push_str(std::str::from_utf8(&part[..count]).unwrap());
        let body = request.split_once("\r\n\r\n").and_then(|(_, body)| serde_json::from_str(body).ok());
        if let Some(body) = body {
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
            assert!(request.starts_with("POST /hook?token=secret HTTP/1.1\r\n"), "{request}");
            return body;
        }
    }
}

/// Waits for a notification about a group's lag, and returns that alert and the text. On a busy machine, the new
/// partitions of the coordinators are without a leader for long enough to raise an alert of their own.
fn next_lag_notification(webhook: &TcpListener) -> (Value, String) {
    loop {
        let body = next_notification(webhook);
        if let Some(alert) = body["alerts"].as_array().unwrap().iter().find(|alert| alert["rule"] == "group-lag") {
            return (alert.clone(), body["text"].as_str().unwrap().to_owned());
        }
    }
}

#[test]
fn a_lagging_group_is_an_alert_until_it_catches_up() {
    let webhook = TcpListener::bind("127.0.0.1:0").unwrap();
    webhook.set_nonblocking(true).unwrap();
    let url = format!("http://{}/hook?token=secret", webhook.local_addr().unwrap());
    // The state of this machine's disk must not cause alerts.
    let without_disk = "alert_disk_free_percent=0 alert_sync_p99_ms=0";
    let configs = format!("alert_webhook={url} alert_after_ms=1000 alert_group_lag_seconds=1 {without_disk}");
    let broker = Broker::with(&configs);
    let page = |path: &str| get(&broker.http_address, path, "localhost").1;
    assert_eq!(broker.done("alert list"), "no alerts\n");
    broker.done("topic create orders");
    broker.done("produce orders --value read --value left");
    assert_eq!(broker.done("consume orders -g billing -o start -n 1"), "read\n");

    let (alert, text) = next_lag_notification(&webhook);
    assert_eq!(json!([alert["state"], alert["group"]]), json!(["firing", "billing"]));
    assert!(text.lines().any(|line| line.starts_with("firing: broker 1: group billing lags by ")), "{text}");
    let listed = broker.json("alert list", "alert");
    assert_eq!(json!([listed.len(), listed[0]["group"], listed[0]["broker"]]), json!([1, "billing", 1]));
    let overview = page("/");
    assert!(!overview.contains("is healthy") && overview.contains("Alerts are active."), "{overview}");
    for (page, expected) in [
        (&overview, "<a href=\"/groups/billing\">group billing lags by "),
        (&page("/alerts"), "<a href=\"/groups/billing\">group billing lags by "),
        (&page("/alerts"), "aria-label=\"Active alerts\">1</a>"),
        (&page("/metrics"), "tidelog_alerts_firing 1\n"),
    ] {
        assert!(page.contains(expected), "{expected}: {page}");
    }

    assert_eq!(broker.done("consume orders -g billing -n 1"), "left\n");
    let (alert, _) = next_lag_notification(&webhook);
    assert_eq!(json!([alert["state"], alert["group"]]), json!(["resolved", "billing"]));
    assert_eq!(broker.done("alert list"), "no alerts\n");
    assert!(page("/").contains("The cluster is healthy"));
}
