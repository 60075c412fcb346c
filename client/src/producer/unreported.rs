//! Failed records whose deliveries were dropped. `flush` and `close` report them.

use parking_lot::Mutex;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::TopicName;

use crate::{BrokerError, CallError, FailedRecords, ProduceError, SendError};

/// The failed records of a producer that the application does not know of yet, with the topic of the first one.
#[derive(Debug, Default)]
pub(super) struct Unreported(Mutex<Option<(TopicName, FailedRecords)>>);

impl Unreported {
    pub(super) fn add(&self, topic: &TopicName, records: u32, error: &ProduceError) {
        if records == 0 {
            return;
        }
        let none = || (topic.clone(), FailedRecords { count: 0, uncertain_count: 0, first_error: error.clone() });
        let mut unreported = self.0.lock();
        let (_, failed) = unreported.get_or_insert_with(none);
        failed.count += u64::from(records);
        failed.uncertain_count += u64::from(if error.may_be_stored() { records } else { 0 });
    }

    /// Returns the records that were added since the last call as an error.
    ///
    /// `SendError` cannot gain variants or fields, so the records travel in the private part of a `BrokerError`.
    pub(super) fn report(&self) -> Result<(), SendError> {
        let Some((topic, failed)) = self.0.lock().take() else { return Ok(()) };
        let error = match &failed.first_error {
            ProduceError::Refused { error, .. }
            | ProduceError::Call { error: CallError::Refused { error, .. }, .. } => error.clone(),
            first @ ProduceError::Encode { .. } => BrokerError::of_code(ErrorCode::InvalidRecord, first.to_string()),
            first @ (ProduceError::Call { .. }
            | ProduceError::TimedOut { .. }
            | ProduceError::OutcomeUnknown { .. }
            | ProduceError::Abandoned) => BrokerError::of_code(ErrorCode::RequestTimedOut, first.to_string()),
        };
        Err(SendError::Topic { topic, error: error.with_failed_records(failed) })
    }
}
