//! Checks a recorded history of client operations against the guarantees of the log.
//!
//! The crate uses no code of the broker or the client, so it does not share their bugs. Each line of a history is one
//! `Event` of `history.rs`.
//!
//! | File | What it does |
//! |---|---|
//! | `history`, `queue_events`, `transaction_events` | reads events and pairs them into operations |
//! | `logs` | collects what all operations reveal about each partition |
//! | `contents` | finds records that are lost, corrupt, stored twice, or were never sent |
//! | `reading` | finds records that a consumer skipped or read twice |
//! | `sending` | finds records that are stored out of order, and sends that a rolling restart stalls |
//! | `ends` | finds log start and end offsets that move back |
//! | `groups` | finds partitions with two owners, lost and late commits, skipped records |
//! | `queues` | finds violations of the guarantees of queues |
//! | `transactions` | finds violations of the guarantees of transactions |
//! | `grounds` | decides whether a history holds enough to judge |
//! | `anomalies` | the rules, and their violations |
//! | `verdict` | combines all checks |
//! | `accounts` | checks a history of another kind, in which rules remove records |

#![forbid(unsafe_code)]

mod accounts;
mod anomalies;
mod contents;
mod ends;
mod grounds;
mod groups;
mod history;
mod logs;
mod queue_events;
mod queues;
mod reading;
mod sending;
#[cfg(test)]
mod tests;
mod transaction_events;
mod transactions;
mod verdict;

use std::io::BufRead;

pub use crate::accounts::{AccountsError, Statement, check_accounts};
use crate::history::History;
pub use crate::history::HistoryError;
pub use crate::verdict::{Status, Verdict};

/// Checks a history with one JSON object per line.
///
/// # Errors
/// Fails if the history cannot be read or parsed, or if its operations overlap within a process.
pub fn check(history: impl BufRead) -> Result<Verdict, HistoryError> {
    Ok(Verdict::of(&History::read(history)?))
}
