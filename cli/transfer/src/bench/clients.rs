//! The clients of `tidelog bench`, their schedule and their measurements.

mod measured;
mod read;
mod schedule;
mod send;

use tidelog_records::RunError;
use tokio::task::JoinSet;

pub(super) use self::measured::{Measured, SECOND, Second, Totals, millis};
pub(super) use self::read::{Range, follow_all, shares, start_over};
pub(super) use self::schedule::Schedule;
pub(super) use self::send::Senders;

/// The tasks that send, read or wait for acknowledgements.
pub(super) type Clients = JoinSet<Result<(), RunError>>;
