//! Invalid requests, foreign pages, and the configs of the API.

use tidelog_broker::config::{BrokerConfig, Settings};

use super::client::UPGRADE;
use super::cluster::Cluster;

const INVALID: &str = r#"GET topics => 404 openapi.json
    DELETE topics/t/records => 405 POST, GET
    POST topics/nope/records v => 404 tidelog topic create nope
    POST topics/a%2Fb/records v => 400 INVALID_TOPIC
    POST topics/t/records?kye=a v => 400 kye
    POST topics/t/records?key=a&key=b v => 400 more than once
    POST topics/t/records?key=%ff v => 400 UTF-8
    POST topics/t/records?header=a v => 400 NAME=VALUE
    GET topics/t/records?partition=1 => 404 no partition 1
    GET topics/t/records?from=c_AAAA => 400 damaged
    GET topics/t/records?from=9 => 400 ends at offset 0
    GET topics/t/records?limit=0 => 400 limit
    GET topics/t/records?wait=31s => 400 wait
    GET topics/t/events?limit=1 => 400 limit
    GET topics/t/events?presence=true => 400 key of a room
    GET topics/t/records?last=0 => 400 last
    GET topics/t/records?last=1&from=start => 400 exclude
    GET topics/t/records?last=1&wait=1s => 400 excludes
    POST topics/t/records?split=csv v => 400 lines or json
    POST topics/t/records?keep_header=Authorization v => 400 credentials
    POST tickets {"subject":42,"grants":[]} => 400 subject: invalid type
    POST tickets {"subject":"s","lifetime":600} => 400 lifetime: invalid type
    POST tickets {"subject":"s","grants":[{"keys":"a"}]} => 400 keys: invalid type
    POST tickets/revoke {"subject":""} => 400 subject
    GET socket => 400 WebSocket
    POST queues/q/receive {"max":5} => 400 no body
    POST receipts/r_AAAA/accept => 400 damaged
    POST tickets {"subject":"s","lifetime":"2h","grants":[]} => 400 lifetime
    POST tickets {"subject":"s","grants":[{"topic":"t","read":true}]} => 400 keys or a prefix"#;

#[tokio::test]
async fn an_invalid_request_learns_the_cause_and_a_record_stays_text() {
    let (_cluster, http) = Cluster::start(1, &[]).await;
    let streams = [http.follow("", "live").await, http.socket().await];
    for http in [&http, &http.http2()] {
        http.check(INVALID).await;
        let reply = http.with("content-encoding: br").expect("POST topics/t/records v", 415, "br").await;
        assert_eq!(reply.headers["accept-encoding"], "gzip");
        http.expect(&format!("POST tickets {}", " ".repeat(65_537)), 413, "65536").await;
    }
    http.with("content-length: 8388609\nexpect: 100-continue").check("POST topics/t/records => 413 8388608").await;
    http.expect(&format!("GET topics/t/records?key={}", "k".repeat(16_384)), 431, "16 KiB").await;
    let text = "a\n\nevent:closed\r\nid:x\rdata:\"}</script>\0\u{2028}";
    http.write(text).await;
    for mut events in streams {
        assert_eq!(events.next().await["data"]["value"], text);
    }
    let page = http.read("").await;
    assert!(page.all("value") == text && page.headers["x-content-type-options"] == "nosniff", "{page:?}");
    assert!(page.text.is_ascii());
}

#[tokio::test]
async fn only_listed_pages_reach_an_open_cluster() {
    let (_cluster, http) = Cluster::start(1, &[("web_origins", "https://app.test")]).await;
    let page = http.with("origin: https://app.test\naccess-control-request-method: POST");
    let rows = [("OPTIONS tickets", 204), ("GET topics/t/events", 200), ("GET socket", 101), ("POST tickets", 400)];
    for (request, status) in rows {
        let reply = page.with(UPGRADE).expect(request, status, "").await;
        assert_eq!(reply.headers["access-control-allow-origin"], "https://app.test");
    }
    for (header, cause) in [
        ("origin: https://app.test.other.test", "web_origins"),
        ("origin: http://app.test", "web_origins"),
        ("origin: http://localhost", "web_origins"),
        ("origin: null", "web_origins"),
        ("sec-fetch-site: cross-site", "name its origin"),
        ("host: other.test", "console_allowed_hosts"),
    ] {
        for request in rows.map(|row| row.0).into_iter().chain(["POST topics/t/records v"]) {
            let reply = http.with(header).with(UPGRADE).expect(request, 403, cause).await;
            assert!(!reply.headers.contains_key("access-control-allow-origin"));
        }
    }
    http.http2().with("origin: null").check("POST topics/t/records v => 403 web_origins").await;
    page.check(r#"POST topics/t/records v => 200 "offset":0"#).await;
}

#[test]
fn web_origins_are_spelt_as_browsers_send_them() {
    let parse = |list: &str| {
        let mut settings = Settings::default();
        settings.read_file("tidelog.toml", &format!("data_dir = 'data'\nweb_origins = [{list}]")).ok()?;
        Some(BrokerConfig::new(&settings).ok()?.web_origins.join(" "))
    };
    assert_eq!(parse("").unwrap(), "");
    assert_eq!(parse("'HTTPS://A.test:443/', 'http://[::1]:80'").unwrap(), "https://a.test http://[::1]");
    assert_eq!(parse("'https://a:80', 'http://a:8080'").unwrap(), "https://a:80 http://a:8080");
    for origin in ["*", "null", "a.test", "https://*.a.test", "https://a.test/app", "https://u@a.test", "https://"] {
        assert_eq!(parse(&format!("'{origin}'")), None, "{origin}");
    }
}

#[tokio::test]
async fn the_api_can_be_turned_off() {
    let (_cluster, http) = Cluster::start(1, &[("http_api", "false")]).await;
    http.check("GET openapi.json => 400 gRPC port").await;
    assert!(http.http2().call("POST topics/t/records").await.headers.contains_key("grpc-status"));
}
