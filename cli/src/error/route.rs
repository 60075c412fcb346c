//! Errors of `tidelog route`.

use tidelog_records::route::RoundError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum RouteError {
    #[error("{0}")]
    Round(RoundError),
    #[error(
        "{error}; the record is in {offsets}, where the route will resume; change the target, or exclude the record \
         with --filter"
    )]
    Refused { error: RoundError, offsets: String },
    /// The transactional producer cannot start.
    #[error("{0}")]
    Producer(String),
    #[error("another process has taken over --instance {0}; give each process its own name")]
    TakenOver(String),
    #[error("interrupted before the end; to resume, run the same command again")]
    Interrupted,
}
