//! The errors of the calls about the object store.

use std::fmt::Display;

use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;

use crate::cold::ColdError;

/// Returns an error that clients do not retry.
pub(super) fn refused(message: impl Display) -> v1::Error {
    v1::Error::new(ErrorCode::InvalidRequest, message.to_string())
}

/// Converts a failure of the store. Unlike a consumer, an operator must not wait for damage to pass.
pub(super) fn of_store(error: ColdError) -> v1::Error {
    if error.is_damage() { refused(error) } else { error.into() }
}

pub(super) fn invalid_cursor() -> v1::Error {
    refused("the cursor is not from a response to this call")
}

pub(super) fn cursor_text(cursor: &[u8]) -> Result<&str, v1::Error> {
    str::from_utf8(cursor).map_err(|_| invalid_cursor())
}
