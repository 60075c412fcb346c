//! The clients of `tidelog bench`, their schedule and their measurements.

mod measured;
mod read;
mod schedule;
mod send;

use tokio::task::JoinSet;

pub use self::measured::{Measured, SECOND, Second, Shares, Totals, millis};
pub use self::read::{Range, follow_all, shares, start_over};
pub use self::schedule::Schedule;
pub use self::send::Senders;
use crate::records::RunError;

/// The tasks that send, read or wait for acknowledgements.
pub type Clients = JoinSet<Result<(), RunError>>;
