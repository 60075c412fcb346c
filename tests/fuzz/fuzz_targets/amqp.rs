//! Treats the input as AMQP frames, as the payload of a method and of a content header, as properties and as a table.
//!
//! Whatever is decoded must stay the same when it is encoded and decoded again.

#![no_main]
#![forbid(unsafe_code)]

/// The codec uses no other module, so this target does not build the broker.
#[expect(dead_code, reason = "the listener uses the rest")]
#[path = "../../../server/amqp/src"]
mod amqp {
    pub mod wire;
}

use amqp::wire;
use bytes::BytesMut;
use libfuzzer_sys::fuzz_target;
use wire::frame::{self, Frame, OVERHEAD};
use wire::method::Method;
use wire::properties::Properties;
use wire::table::{DEPTH_MAX, Table, Value};

const FRAME_MAX: usize = 4096;

fuzz_target!(|bytes: &[u8]| {
    check_frames(bytes);
    let length = u32::try_from(bytes.len()).expect("an input is small").to_be_bytes();
    for kind in [1, 2] {
        check_frames(&[&[kind, 0, 1], &length[..], bytes, &[0xCE]].concat());
    }
    check_properties(bytes);
    check_table(bytes);
});

fn check_frames(bytes: &[u8]) {
    let mut input = BytesMut::from(bytes);
    loop {
        let before = input.len();
        match frame::read(&mut input, FRAME_MAX) {
            Ok(None) => return assert!(input.len() == before && before < FRAME_MAX + OVERHEAD),
            Err(fault) => return drop(check_method(0, Method::closing(0, &fault))),
            Ok(Some((channel, Frame::Method(method)))) => {
                assert!(check_method(channel, method).len() <= before - input.len());
            }
            Ok(Some((channel, Frame::Header { properties, .. }))) => {
                assert!(check_properties(&properties));
                let mut encoded = Vec::new();
                frame::write_content(&mut encoded, channel, &properties, &[], FRAME_MAX);
                check_decoded(&encoded, channel, Frame::Header { body_bytes: 0, properties });
            }
            Ok(Some((_, Frame::Body(body)))) => assert_eq!(body.len() + OVERHEAD, before - input.len()),
            Ok(Some((_, Frame::Heartbeat))) => {}
        }
    }
}

fn check_method(channel: u16, method: Method) -> Vec<u8> {
    let mut encoded = Vec::new();
    frame::write_method(&mut encoded, channel, &method);
    check_decoded(&encoded, channel, Frame::Method(method));
    encoded
}

fn check_decoded(encoded: &[u8], channel: u16, expected: Frame) {
    assert_eq!(frame::read(&mut encoded.into(), FRAME_MAX), Ok(Some((channel, expected))));
    assert_eq!(frame::read(&mut encoded[..encoded.len() - 1].into(), FRAME_MAX), Ok(None));
}

/// Returns whether the properties are valid.
fn check_properties(bytes: &[u8]) -> bool {
    let properties = Properties::read(bytes).inspect(|properties| assert_eq!(properties.encode(), bytes));
    let is_valid = properties.is_some_and(|properties| check_table(properties.headers().0));
    assert_eq!(Properties::are_valid(bytes), is_valid);
    is_valid
}

/// Returns whether the table is valid.
fn check_table(bytes: &[u8]) -> bool {
    Table::new(bytes).inspect(|table| check_value(table.value(), 0)).is_some()
}

/// Checks that the parts of a table or an array make up all its bytes.
fn check_value(value: Value<'_>, depth: usize) {
    assert!(depth <= DEPTH_MAX);
    assert!(value.integer().is_none() || value.text().is_none() && value.flag().is_none());
    let mut encoded = value.entries().without(&[]).bytes().to_vec();
    value.items().for_each(|item| item.write(&mut encoded));
    assert!(!matches!(value.0, b'A' | b'F') || encoded == value.1);
    value.entries().map(|(_, part)| part).chain(value.items()).for_each(|part| check_value(part, depth + 1));
}
