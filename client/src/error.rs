//! Errors that brokers return, errors that fail an entire call, and the errors of the producer.
//! They contain each other.

pub(crate) mod broker;
pub(crate) mod call;
pub(crate) mod produce;

/// Joins an error of the application with the causes that its message does not include.
pub(crate) fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| cause.source()).map(ToString::to_string);
    causes.fold(error.to_string(), |text, cause| if text.contains(&cause) { text } else { format!("{text}: {cause}") })
}
