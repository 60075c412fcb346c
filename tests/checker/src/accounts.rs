//! Checks that every confirmed record is readable, was settled, or was removed by a rule that was due.
//!
//! An account is a topic or a queue, with the rules that its user chose. All times come from the one monotonic clock of
//! the history. The checker uses no timestamp, config or count that a broker reports.

mod amqp;
mod events;
mod ledger;
mod mirrors;
mod statement;
#[cfg(test)]
mod tests;

use std::io::BufRead;

use self::ledger::Ledger;
pub use self::statement::Statement;

/// A history of accounts cannot be checked.
#[derive(Debug, thiserror::Error)]
pub enum AccountsError {
    /// The history cannot be read, or a line is no event.
    #[error(transparent)]
    Syntax(#[from] serde_json::Error),
    /// An event names an account, a send or an audit that no earlier event has begun.
    #[error("line {line} refers to an event that the history lacks")]
    Dangling {
        /// The number of the line, from 1.
        line: usize,
    },
}

/// Checks a history of accounts, with one JSON object per line.
///
/// # Errors
/// Fails if the history is malformed.
pub fn check_accounts(history: impl BufRead) -> Result<Statement, AccountsError> {
    let mut ledger = Ledger::default();
    for (index, event) in serde_json::Deserializer::from_reader(history).into_iter().enumerate() {
        ledger.apply(event?).ok_or(AccountsError::Dangling { line: index + 1 })?;
    }
    Ok(ledger.finish())
}
