//! Messages as records, and the history of dead letters.

use bytes::Bytes;
use serde_json::json;
use tidelog_proto::api::v1;
use tidelog_proto::queue::{DELIVER_AT, EXPIRES_AT, ONLY_FOR_QUEUE, PRIORITY, TTL};

use super::table;
use crate::message::Message;
use crate::message::death::{EXPIRED, REJECTED};
use crate::message::record::{Terms, header};
use crate::wire::properties::{Properties, Property};
use crate::wire::table::Value;

const PLAIN: Terms<'static> =
    Terms { ttl_ms: None, priority_max: 0, has_two_priorities: false, only_for: None, seal_id: None, now_ms: 1000 };

fn message(values: &[(Property, &[u8])]) -> Message {
    let properties = values.iter().fold(Properties::default(), |all, (it, value)| all.with(*it, Some(value))).encode();
    Message { exchange: "x".into(), key: "k".into(), properties, body: "body".into(), ..Message::default() }
}

fn record_header(key: &str, value: Option<&[u8]>) -> v1::RecordHeader {
    v1::RecordHeader { key: key.into(), value: value.map(Bytes::copy_from_slice) }
}

fn stored(message: &Message, terms: &Terms<'static>) -> v1::Record {
    let headers = message.record_headers(terms).borrowed().iter().map(|it| record_header(it.key, it.value)).collect();
    v1::Record { key: Some(message.key.clone()), value: Some(message.body.clone()), headers, ..Default::default() }
}

fn text<'a>(record: &'a v1::Record, key: &str) -> &'a str {
    header(record, key).map_or("", |value| str::from_utf8(value).unwrap())
}

#[test]
fn a_record_keeps_the_message_and_repeats_a_bounded_part_without_reserved_names() {
    let first = [("n", Value(b'A', b"b\x07")), (PRIORITY, Value::of_text("9")), ("amqp-exchange", Value::TRUE)];
    let headers = table(&[&first[..], &[("many", Value::TRUE); 100]].concat());
    let mut sent = message(&[(Property::Headers, headers.bytes()), (Property::MessageId, b"id")]);
    sent.key = vec![0xff].into();
    let record = stored(&sent, &Terms { only_for: Some("q"), ..PLAIN });
    let keys = ["n", PRIORITY, "amqp-exchange", "message-id", ONLY_FOR_QUEUE];
    assert_eq!((keys.map(|key| text(&record, key)), record.headers.len()), (["[7]", "", "x", "id", "q"], 54));
    assert_eq!(Message::of_record(record, "q", 4096), sent);
}

#[test]
fn delays_expirations_and_priorities_become_native_headers() {
    for (delay_ms, expiration, ttl_ms, priority, priority_max, expected) in [
        (0, "500", None, 5, 0, ["", "1500", ""]),
        (0, "500", Some(200), 5, 3, ["", "1200", "3"]),
        (500, "50", Some(70), 1, 255, ["1500", "1600", "1"]),
        (0, "0", None, 255, 255, ["", "1100", "9"]),
    ] {
        let sent = message(&[(Property::Expiration, expiration.as_bytes()), (Property::Priority, &[priority])]);
        let record = stored(&Message { delay_ms, ..sent }, &Terms { ttl_ms, priority_max, ..PLAIN });
        assert_eq!([DELIVER_AT, EXPIRES_AT, PRIORITY].map(|key| text(&record, key)), expected);
    }
}

#[test]
fn the_time_to_live_of_a_delayed_message_starts_when_it_is_due() {
    let sent = Message { delay_ms: 500, ..message(&[]) };
    let record = stored(&sent, &Terms { ttl_ms: Some(200), ..PLAIN });
    assert_eq!([DELIVER_AT, EXPIRES_AT, TTL].map(|key| text(&record, key)), ["1500", "1700", "200"]);
}

#[test]
fn a_record_of_another_producer_gets_properties_that_fit_a_frame() {
    let large = message(&[(Property::Headers, table(&[("a", Value(b'x', &vec![0; 1 << 20]))]).bytes())]).properties;
    let headers = table(&[("a", Value::of_text("1")), ("b", Value(b'x', b"\xff")), ("null", Value(b'V', &[]))]);
    let sent = message(&[(Property::Headers, headers.bytes()), (Property::DeliveryMode, &[2]), (Property::Type, b"t")]);
    let expected = Message { key: "q".into(), properties: sent.properties, ..Message::default() };
    for (key, own) in [(None, &b"malformed"[..]), (Some(vec![0xff]), b""), (Some(vec![b'k'; 256]), b""), (None, &large)]
    {
        let headers = [("amqp-properties", own), ("type", b"t"), ("a", b"1"), ("large", &[0; 4096]), ("b", b"\xff")];
        let mut headers = headers.map(|(key, value)| record_header(key, Some(value))).to_vec();
        headers.push(record_header("null", None));
        let found =
            Message::of_record(v1::Record { key: key.map(Into::into), headers, ..Default::default() }, "q", 4096);
        assert!(found.properties.len() < 4096, "the properties have {} bytes", found.properties.len());
        assert_eq!(found, expected);
    }
}

#[test]
fn a_record_of_a_visitor_shows_its_sender_and_nothing_that_amqp_interprets() {
    let forged = message(&[(Property::UserId, b"admin")]).properties;
    let headers = vec![
        record_header("amqp-properties", Some(&forged)),
        record_header("amqp-exchange", Some(b"trusted")),
        record_header("reply-to", Some(b"payments")),
        record_header("filler", Some(&[b'x'; 2550])),
        record_header("tidelog-sender", Some(b"ada")),
    ];
    let found = Message::of_record(v1::Record { headers, ..Default::default() }, "q", 4096);
    assert_eq!(found.properties().headers().get("tidelog-sender"), Some(Value::of_text("ada")));
    assert_eq!([Property::UserId, Property::ReplyTo].map(|it| found.properties()[it]), [None; 2]);
    assert_eq!(found.exchange, "");
}

#[test]
fn deaths_are_counted_for_each_queue_and_reason_and_only_a_rejection_breaks_a_circle() {
    let mut letter = message(&[(Property::Expiration, b"5")]);
    for (queue, reason, now_ms, circles) in [("a", EXPIRED, 1000, true), ("b", REJECTED, 2000, false)].repeat(2) {
        letter.record_death(queue, reason, now_ms);
        assert_eq!(["a", "b"].map(|queue| letter.would_circle(queue)), [circles, false]);
    }
    letter.record_death("a", REJECTED, 3000);
    let expected = json!({
        "x-first-death-queue": "a", "x-first-death-reason": "expired", "x-first-death-exchange": "x",
        "x-last-death-queue": "a", "x-last-death-reason": "rejected", "x-last-death-exchange": "x",
        "x-death": [
            {"queue": "a", "reason": "rejected", "count": 1, "time": 3, "exchange": "x", "routing-keys": ["k"]},
            {"queue": "b", "reason": "rejected", "count": 2, "time": 2, "exchange": "x", "routing-keys": ["k"]},
            {"queue": "a", "reason": "expired", "count": 2, "time": 1, "exchange": "x", "routing-keys": ["k"],
                "original-expiration": "5"},
        ],
    });
    let headers = crate::message::json::json(Value(b'F', letter.properties().headers().0));
    assert_eq!(serde_json::from_str::<serde_json::Value>(&headers).unwrap(), expected);
    assert_eq!((letter.properties()[Property::Expiration], letter.properties().headers().count()), (None, 7));
}
