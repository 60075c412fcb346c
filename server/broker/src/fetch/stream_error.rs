//! Errors that end a `Fetch` stream.

use crate::reply_error::{self, CallError};

/// The client violated the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamError {
    /// The client granted more bytes of credit than a stream may hold.
    Credit { balance: i64, credit_bytes: u32 },
    /// The command is missing or unknown.
    NoCommand { index: usize },
    /// The `fetch_id` is in use.
    AlreadyOpen { fetch_id: u32 },
    /// A request has too many commands.
    Commands { count: usize },
}

/// Maximum number of commands in a request; more than any client needs.
pub(super) const COMMANDS_MAX: usize = 10_000;

impl StreamError {
    pub(super) fn to_error(self) -> CallError {
        match self {
            Self::Credit { balance, credit_bytes } => {
                let message = format!("a balance of {balance} plus a grant of {credit_bytes} exceeds the limit");
                let actual = u64::try_from(balance.saturating_add(credit_bytes.into())).ok();
                let allowed = u64::from(i32::MAX.unsigned_abs());
                reply_error::passed_limit(message, reply_error::limit("balance_bytes_max", allowed, actual, false))
            }
            Self::NoCommand { index } => {
                reply_error::invalid_request("command is missing", Some(format!("commands[{index}].command")))
            }
            Self::AlreadyOpen { fetch_id } => {
                reply_error::invalid_request(format!("fetch_id {fetch_id} is open already"), None)
            }
            Self::Commands { count } => {
                let limit = reply_error::limit("commands_max", COMMANDS_MAX as u64, Some(count as u64), false);
                reply_error::passed_limit(format!("request has {count} commands"), limit)
            }
        }
    }
}
