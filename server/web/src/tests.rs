//! Tests of the layers without I/O. Those with brokers are in `tests/protocols/http`.

use bytes::Bytes;
use fastrand::Rng;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tidelog_client::{Headers, Offset, RecordHeader, RecordView, TopicId, TopicName};
use tidelog_proto::record_json::{self, JsonRecord};

use crate::cursor::{Cursor, Receipt, Start, clock};
use crate::query::Query;
use crate::selection::Selection;

const CURSOR: &str = "c_0abFupXqlIQIAKwC____________AfKXNmA";
const RECEIPT: &str = "r_AQKsAoCAgIAQZW1haWxzL2h0dHA6YS9iKZXXvw";

/// Callers keep these texts across an upgrade.
#[test]
fn cursors_and_receipts_keep_their_text() {
    let topic = TopicId::new(*b"0123456789abcdef");
    let offsets = vec![0, 300, u64::MAX];
    assert!(Cursor::parse(CURSOR).is_ok_and(|cursor| cursor.is_of(topic) && cursor.offsets == offsets));
    assert_eq!(Cursor::new(topic, offsets).text(), CURSOR);
    let queue = "emails".into();
    let member = "http:a/b".into();
    let receipt = Receipt { queue, queue_number: 1, member, partition: 2, offset: 300, lock_id: 1 << 32 };
    assert_eq!(receipt.text(), RECEIPT);
    assert_eq!(Receipt::parse(RECEIPT).unwrap(), receipt);
}

#[test]
fn a_damaged_cursor_or_receipt_is_refused() {
    for_seeds(|random| {
        let cursor = mutated(CURSOR, random);
        let receipt = mutated(RECEIPT, random);
        assert_eq!(Cursor::parse(&cursor).is_ok(), cursor == CURSOR, "{cursor}");
        assert_eq!(Receipt::parse(&receipt).is_ok(), receipt == RECEIPT, "{receipt}");
    });
}

#[test]
fn a_query_carries_any_text_and_a_damaged_one_is_read_or_invalid() {
    for_seeds(|random| {
        let from = random.choice(["-10", "@-1h", "@2026-03-01T06:38", CURSOR]).unwrap();
        let text = mutated(&format!("from={from}&wait=20s&key=%C3%A9&partition=1&filter=value.id+>+7"), random);
        let read = Query::parse(&text).and_then(|mut query| {
            Start::parse(&query.text("from")?.unwrap_or_default())?;
            assert!(query.wait()?.is_none_or(|wait| wait.as_secs() <= 30));
            Selection::of_query(&mut query).and(query.finish())
        });
        assert!(read.err().is_none_or(|failure| failure.status == 400), "{text}");
        let mut query = Query::parse(&format!("key={}", utf8_percent_encode(&text, NON_ALPHANUMERIC))).unwrap();
        assert_eq!(query.all("key"), [text]);
    });
}

#[test]
fn a_query_refuses_invalid_utf8_and_a_repeated_name() {
    for text in ["key=%FF", "%C3=a", "key=%C3&%A9", "_=%FF"] {
        assert_eq!(Query::parse(text).err().unwrap().message, "the address is not UTF-8", "{text}");
    }
    let mut query = Query::parse("key=%EF%BF%BD&&key&key=a+b%2B=%zz&from=1&%66rom=2").unwrap();
    assert_eq!(query.all("key"), ["\u{fffd}", "", "a b+=%zz"]);
    assert_eq!(query.text("from").unwrap_err().message, "the parameter from is given more than once");
}

#[test]
fn a_record_of_any_bytes_is_one_line_of_json_that_reads_back() {
    for_seeds(|random| {
        let [key, value, header] = [(); 3].map(|()| match random.u8(..3) {
            0 => None,
            1 => Some(Bytes::from(mutated("null", random))),
            _ => Some((0..random.u8(..9)).map(|_| random.u8(..)).collect()),
        });
        let name = mutated("h", random);
        let partition = random.u32(..);
        let timestamp = random.i64(..);
        let mut line = Vec::new();
        let headers: Headers = (0..2).map(|_| RecordHeader { key: &name, value: header.as_deref() }).collect();
        let offset = Offset::ZERO;
        let headers = headers.iter();
        let view = RecordView { offset, timestamp, key: key.as_deref(), value: value.as_deref(), headers };
        record_json::write(&TopicName::new("t").unwrap(), partition, &view, &mut line);
        assert!(!str::from_utf8(&line).unwrap().contains(['\n', '\r', '\0']));
        let partition = Some(partition);
        let timestamp_ms = Some(timestamp);
        let headers = vec![(name, header); 2];
        let expected = JsonRecord { key, value, partition, timestamp_ms, headers };
        assert_eq!(record_json::read(&line, true, clock), Ok(expected));
    });
}

/// Runs a check for many seeds, or for the one in `TIDELOG_SEED`.
fn for_seeds(check: fn(&mut Rng)) {
    let only = std::env::var("TIDELOG_SEED").ok().map(|seed| seed.parse().unwrap());
    for seed in only.map_or(1..=5000, |seed| seed..=seed) {
        assert!(std::panic::catch_unwind(|| check(&mut Rng::with_seed(seed))).is_ok(), "TIDELOG_SEED={seed}");
    }
}

/// Inserts, removes or replaces characters at up to three places.
fn mutated(text: &str, random: &mut Rng) -> String {
    let pieces: Vec<_> = "|A|w|_|-|+|=|&|%|%ff|\"|\\|\n|\r|\0|é|\u{2028}|9223372036854775807".split('|').collect();
    let mut characters: Vec<_> = text.chars().collect();
    for _ in 0..random.u8(..4) {
        let start = random.usize(..=characters.len());
        let end = characters.len().min(start + random.choice([0, 1, 1, 100]).unwrap());
        characters.splice(start..end, random.choice(&pieces).unwrap().chars());
    }
    characters.into_iter().collect()
}
