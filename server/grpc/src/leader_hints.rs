//! Gives the clients of an extra listener its addresses in the leader hints of errors.
//!
//! The core always names the main address, because it forwards records by these hints. The access layer converts the
//! status of every call. A response that can have a hint in its fields implements [`Hinted`].

use bytes::Bytes;
use http::HeaderMap;
use tidelog_broker::access::Access;
use tidelog_broker::connections::extra_listener::ExtraListener;
use tidelog_proto::api::{decode_status_details, encode_status_details, v1};
use tonic::Status;

/// A response whose errors can name a leader.
pub trait Hinted {
    /// Replaces the main addresses with those of a listener.
    fn readdress(&mut self, listener: &ExtraListener);
}

/// Returns a response with the addresses of the caller's listener.
pub fn readdressed<T: Hinted>(access: &Access, mut response: T) -> T {
    if let Some(listener) = access.listener() {
        response.readdress(listener);
    }
    response
}

/// Implements [`Hinted`] for messages whose `result` can be an error, and for messages with a list of others.
macro_rules! hinted {
    (results { $($item:ident in $module:ident;)* } lists { $($list:ident . $field:ident;)* }) => {
        $(impl Hinted for v1::$item {
            fn readdress(&mut self, listener: &ExtraListener) {
                if let Some(v1::$module::Result::Error(error)) = &mut self.result {
                    listener.readdress(error);
                }
            }
        })*

        $(impl Hinted for v1::$list {
            fn readdress(&mut self, listener: &ExtraListener) {
                self.$field.iter_mut().for_each(|item| item.readdress(listener));
            }
        })*
    };
}

hinted! {
    results {
        DeleteRecordsResult in delete_records_result;
        FetchRecordsResponse in fetch_records_response;
        ListOffsetsResult in list_offsets_result;
        ProduceAck in produce_ack;
        ProduceRecordsResult in produce_records_result;
        TransferLeadershipResponse in transfer_leadership_response;
    }
    lists {
        DeleteRecordsResponse.results;
        FetchResponse.items;
        ListOffsetsResponse.results;
        ProduceRecordsResponse.results;
        ProduceResponse.acks;
    }
}

impl Hinted for v1::FetchItem {
    fn readdress(&mut self, listener: &ExtraListener) {
        if let Some(v1::fetch_item::Item::Closed(closed)) = &mut self.item {
            closed.error.iter_mut().for_each(|error| listener.readdress(error));
        }
    }
}

/// Converts the hint in the status of a call, if these headers or trailers have one.
pub(crate) fn readdress_status(listener: &ExtraListener, headers: &mut HeaderMap) {
    let Some(status) = Status::from_header_map(headers) else { return };
    let error = decode_status_details(Bytes::copy_from_slice(status.details()));
    let Some(mut error) = error.filter(|error| error.leader.is_some()) else { return };
    listener.readdress(&mut error);
    let details = encode_status_details(status.code().into(), &error);
    // Cannot fail: the message and the details are encoded as valid header values.
    drop(Status::with_details(status.code(), error.message, details).add_header(headers));
}
