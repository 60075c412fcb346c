//! Failed records whose deliveries were dropped. `flush` and `close` report them, and the log warns of them.

use parking_lot::Mutex;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::TopicName;

use crate::events::{self, Reminder};
use crate::{BrokerError, CallError, FailedRecords, ProduceError, SendError};

/// The failed records of a producer that the application does not know of yet, with the topic of the first one.
#[derive(Debug, Default)]
pub(super) struct Unreported {
    failed: Mutex<Option<(TopicName, FailedRecords)>>,
    /// `None` if the producer has other ways to report failures.
    reminder: Option<Mutex<Reminder>>,
}

impl Unreported {
    pub(super) fn new(warns: bool) -> Self {
        Self { failed: Mutex::default(), reminder: warns.then(Mutex::default) }
    }

    pub(super) fn add(&self, topic: &TopicName, records: u32, error: &ProduceError) {
        if records == 0 {
            return;
        }
        let none = || (topic.clone(), FailedRecords { count: 0, uncertain_count: 0, first_error: error.clone() });
        let mut unreported = self.failed.lock();
        let (_, failed) = unreported.get_or_insert_with(none);
        failed.count += u64::from(records);
        failed.uncertain_count += u64::from(if error.may_be_stored() { records } else { 0 });
        // A service may never flush.
        if self.reminder.as_ref().is_some_and(|reminder| reminder.lock().is_due()) {
            events::records_failed(failed.count, &failed.first_error);
        }
    }

    /// Returns the records that were added since the last call as an error.
    ///
    /// `SendError` cannot gain variants or fields, so the records travel in the private part of a `BrokerError`.
    pub(super) fn report(&self) -> Result<(), SendError> {
        let Some((topic, failed)) = self.failed.lock().take() else { return Ok(()) };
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
