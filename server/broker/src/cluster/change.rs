//! Proposes changes to the cluster metadata, and converts their errors to API errors.

use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_raft::metadata::MetadataCommand;
use tidelog_raft::{ProduceError, ProposeError};

use crate::access::permission::Permission;
use crate::access::permit::Permit;
use crate::replicas::Node;
use crate::reply_error;

/// Proposes a change for a caller with a permit, and waits until it is committed.
pub async fn propose(
    node: &Node,
    permit: &Permit<impl Permission>,
    command: &MetadataCommand,
) -> Result<(), v1::Error> {
    let proposed = node.metadata.propose(command).await.map(drop).map_err(|error| propose_error(&error));
    permit.conclude(proposed.as_ref().err());
    proposed
}

/// Validates a change, and proposes it unless `validate_only`.
pub async fn apply(
    node: &Node,
    permit: &Permit<impl Permission>,
    command: &MetadataCommand,
    validate_only: bool,
) -> Result<(), v1::Error> {
    // Rejects most invalid requests before they are appended to the metadata log.
    let validated = node.metadata.state().borrow().validate(command).map_err(|error| v1::Error::from(&error));
    validated.inspect_err(|error| permit.conclude(Some(error)))?;
    if validate_only { Ok(()) } else { propose(node, permit, command).await }
}

/// Converts the error of a failed metadata change.
pub fn propose_error(error: &ProposeError) -> v1::Error {
    match error {
        ProposeError::Refused(error) => error.into(),
        ProposeError::RefusedElsewhere { code, message } => v1::Error::new(*code, message.clone()),
        ProposeError::Unwelcome(message) => v1::Error::new(ErrorCode::NotController, message.clone()),
        ProposeError::TooLarge(error) => v1::Error::new(ErrorCode::InvalidRequest, error.to_string()),
        ProposeError::Group(ProduceError::Stopped) => v1::Error::new(
            ErrorCode::RequestTimedOut,
            "the metadata group stopped; whether the change took effect is unknown",
        ),
        ProposeError::Group(error @ ProduceError::DiskFull) => reply_error::disk_full(error.to_string()),
        ProposeError::Group(error @ ProduceError::Shortage(_)) => v1::Error::new(error.code(), error.to_string()),
        ProposeError::Group(
            error @ (ProduceError::NotLeader(_)
            | ProduceError::Sequence(_)
            | ProduceError::Behind
            | ProduceError::UnknownProducer
            | ProduceError::NoRecords
            | ProduceError::OffsetMismatch { .. }
            | ProduceError::Transaction(_)
            | ProduceError::OffsetOutOfRange { .. }),
        ) => v1::Error::new(ErrorCode::NotController, error.to_string()),
    }
}
