//! How a partition joins a transaction, before it takes the first batch or accept of it.

use std::fmt;
use std::time::Duration;

use tidelog_log::LogIdentity;
use tidelog_proto::api::{self, v1};
use tidelog_proto::error_code::{ErrorCode, ExtendedErrorCode};
use tidelog_proto::group::TransactionalId;
use tidelog_raft::transactions::{Begin, ProducerIdAndEpoch, TransactionNumber};
use tokio::time::{sleep, timeout};

use crate::access::Access;
use crate::access::permission::WriteTransaction;
use crate::data_plane::DataPlane;
use crate::partitions::hosted::HostedPartition;
pub use crate::remote::{Joining, Transaction};
use crate::reply_error;

/// How long a partition tries to reach the coordinator. Waiting batches hold a part of the broker's memory budget.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay before the coordinator is asked again.
const JOIN_RETRY: Duration = Duration::from_millis(50);

impl Transaction {
    /// Parses the field `transaction` of a request, and checks that the caller may write with its id.
    pub fn authorized(field: Option<&v1::TransactionRef>, access: &Access) -> Result<Self, v1::Error> {
        let field = field.ok_or_else(|| invalid("transaction", "the field is missing"))?;
        let id = writable_id(&field.transactional_id, access)?;
        Self::of(id, field.producer_id, field.producer_epoch)
    }

    /// Checks the ranges of a producer id and epoch.
    pub(crate) fn of(id: TransactionalId, producer_id: u64, producer_epoch: u32) -> Result<Self, v1::Error> {
        let identity = api::producer(&v1::ProducerIdentity { producer_id, producer_epoch });
        let (producer_id, epoch) = identity.map_err(|error| error.into_error("transaction"))?;
        Ok(Self { id, producer: ProducerIdAndEpoch { id: producer_id, epoch } })
    }

    #[must_use]
    pub fn to_field(&self) -> v1::TransactionRef {
        let (producer_id, producer_epoch) = (self.producer.id.get(), self.producer.epoch.get().into());
        v1::TransactionRef { transactional_id: self.id.to_string(), producer_id, producer_epoch }
    }
}

/// Validates a transactional id.
pub fn transactional_id(text: &str) -> Result<TransactionalId, v1::Error> {
    TransactionalId::new(text).map_err(|error| invalid("transactional_id", error))
}

/// Validates a transactional id, and checks that the caller may write with it.
pub fn writable_id(text: &str, access: &Access) -> Result<TransactionalId, v1::Error> {
    Ok(access.transaction::<WriteTransaction>(transactional_id(text)?)?)
}

fn invalid(field: &str, reason: impl fmt::Display) -> v1::Error {
    v1::Error {
        field: Some(field.to_owned()),
        ..v1::Error::new(ErrorCode::InvalidRequest, format!("{field}: {reason}"))
    }
}

/// Opens a transaction in a partition that this broker leads, unless it is open there.
///
/// # Errors
/// As for [`number`], or the partition cannot commit the entry.
pub(crate) async fn join(
    plane: &DataPlane,
    partition: &HostedPartition,
    transaction: &Transaction,
    joining: Joining,
) -> Result<(), v1::Error> {
    let Some(begin) = prepare(plane, partition, transaction, joining).await? else { return Ok(()) };
    let log = partition.log();
    let begun = log.begin_transaction(begin).await;
    begun.map_err(|error| reply_error::produce_error(&plane.table.load(), *log.leadership().borrow(), None, &error))
}

/// Returns the entry that opens a transaction in a partition; `None` if it is open there.
///
/// # Errors
/// As for [`number`].
pub(crate) async fn prepare(
    plane: &DataPlane,
    partition: &HostedPartition,
    transaction: &Transaction,
    joining: Joining,
) -> Result<Option<Begin>, v1::Error> {
    let log = partition.log();
    if log.has_open_transaction(&transaction.id, transaction.producer) {
        return Ok(None);
    }
    let number = number(plane, transaction, log.identity(), joining).await?;
    Ok(Some(Begin { transactional_id: transaction.id.clone(), producer: transaction.producer, number }))
}

/// Asks the coordinator for the number of a transaction that has `participant`.
///
/// # Errors
/// `INVALID_PRODUCER_EPOCH` if the transaction has ended; the producer learns why when it aborts. `NOT_ENOUGH_REPLICAS`,
/// which all clients retry, if the coordinator does not answer in time.
pub(crate) async fn number(
    plane: &DataPlane,
    transaction: &Transaction,
    participant: LogIdentity,
    joining: Joining,
) -> Result<TransactionNumber, v1::Error> {
    let mut reason = "its coordinator did not answer".to_owned();
    let asked = async {
        loop {
            if let Some(coordinators) = plane.coordinators.get() {
                match coordinators.join(transaction, participant, joining).await {
                    Err(error) if error.retriable => reason = error.message,
                    answer => return answer,
                }
            }
            sleep(JOIN_RETRY).await;
        }
    };
    match timeout(JOIN_TIMEOUT, asked).await {
        Ok(answer) => answer.map_err(|error| match error.extended_code() {
            Some(ExtendedErrorCode::ProducerFenced | ExtendedErrorCode::TransactionAbortable)
                if error.limit.is_none() =>
            {
                v1::Error::new(ErrorCode::InvalidProducerEpoch, error.message)
            }
            _ => error,
        }),
        Err(_) => {
            let message = format!("the partition cannot join a transaction of {}: {reason}", transaction.id);
            Err(v1::Error::new(ErrorCode::NotEnoughReplicas, message))
        }
    }
}
