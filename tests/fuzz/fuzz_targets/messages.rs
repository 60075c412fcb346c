//! Decodes the input as every request and response type of the client API and the broker-to-broker API.

#![no_main]
#![forbid(unsafe_code)]

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use tidelog_fuzz::messages::CHECKS;
use tidelog_proto::api::decode_status_details;

fuzz_target!(|bytes: &[u8]| {
    let Some((which, message)) = bytes.split_first() else { return };
    let message = Bytes::copy_from_slice(message);
    match CHECKS.get(usize::from(*which)) {
        Some(check) => check(message),
        // Decode the input as the error details that a response carries in its gRPC trailers.
        None => drop(decode_status_details(message)),
    }
});
