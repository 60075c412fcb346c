//! Errors that fail an entire call. Each is sent as a gRPC status, with a typed Tidelog error in a trailer.

use bytes::Bytes;
use prost::Message;

use super::v1;
use crate::error_code::ErrorCode;

/// The type URL that identifies a Tidelog error in the details of a gRPC status. Decoding compares only the part after
/// the last slash.
const ERROR_TYPE: &str = "type.googleapis.com/tidelog.v1.Error";

/// `google.rpc.Status`, which gRPC libraries expect in the trailer.
#[derive(Clone, PartialEq, Message)]
struct RpcStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<Detail>,
}

/// `google.protobuf.Any`.
#[derive(Clone, PartialEq, Message)]
struct Detail {
    #[prost(string, tag = "1")]
    type_url: String,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

/// Returns the gRPC status number for a call that fails with `code`.
#[must_use]
pub const fn grpc_status(code: ErrorCode) -> i32 {
    code.grpc_status()
}

/// Encodes an error for the `grpc-status-details-bin` trailer. `grpc_status` is the status that the call ends with.
#[must_use]
pub fn encode_status_details(grpc_status: i32, error: &v1::Error) -> Bytes {
    let detail = Detail { type_url: ERROR_TYPE.to_owned(), value: error.encode_to_vec().into() };
    let status = RpcStatus { code: grpc_status, message: error.message.clone(), details: vec![detail] };
    status.encode_to_vec().into()
}

/// Decodes the `grpc-status-details-bin` trailer. Returns `None` if it contains no Tidelog error.
#[must_use]
pub fn decode_status_details(trailer: Bytes) -> Option<v1::Error> {
    let status = RpcStatus::decode(trailer).ok()?;
    let type_name = |url: &str| url.rsplit('/').next() == ERROR_TYPE.rsplit('/').next();
    let detail = status.details.into_iter().find(|detail| type_name(&detail.type_url))?;
    v1::Error::decode(detail.value).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_retriable_codes_have_a_status_that_generic_clients_retry() {
        for code in ErrorCode::ALL {
            assert!(grpc_status(*code) != 14 || code.retriable(), "{code}");
        }
    }

    #[test]
    fn golden_trailer() {
        let error = v1::Error::new(ErrorCode::NotLeader, "m");
        let expected = b"\x08\x09\x12\x01m\x1a\x2f\x0a\x24type.googleapis.com/tidelog.v1.Error\x12\x07\
            \x08\x06\x12\x01m\x18\x01";
        let trailer = encode_status_details(9, &error);
        assert_eq!(trailer[..], expected[..]);
        assert_eq!(decode_status_details(trailer), Some(error));
    }

    #[test]
    fn other_details_are_ignored() {
        let other = Detail { type_url: "type.googleapis.com/google.rpc.Help".to_owned(), value: Bytes::new() };
        let status = RpcStatus { code: 3, message: String::new(), details: vec![other] };
        assert_eq!(decode_status_details(status.encode_to_vec().into()), None);
        assert_eq!(decode_status_details(Bytes::new()), None);
    }

    proptest! {
        #[test]
        fn errors_round_trip(code: i32, message: String, retry_after_ms: Option<u32>, field: Option<String>) {
            let error = v1::Error { code, message, retry_after_ms, field, ..v1::Error::default() };
            prop_assert_eq!(decode_status_details(encode_status_details(2, &error)), Some(error));
        }

        #[test]
        fn any_trailer_is_decoded_or_ignored(trailer: Vec<u8>) {
            let _ = decode_status_details(trailer.into());
        }
    }
}
