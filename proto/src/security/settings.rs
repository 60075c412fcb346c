//! The access mode of a cluster, and the quota of a user.

use std::fmt;
use std::num::NonZeroU64;

use crate::api::v1;

/// Which callers a cluster serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AccessMode {
    /// Every caller may do everything. Credentials that a caller sends are checked nevertheless.
    #[default]
    Open,
    /// Like `Open`, but brokers record what `Login` would refuse.
    DryRun,
    /// Callers must authenticate, and may do what their rules allow.
    Login,
}

/// The rates that one user may use on each broker. `None` means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quota {
    /// Produced bytes per second.
    pub produce_bytes: Option<NonZeroU64>,
    /// Fetched bytes per second.
    pub fetch_bytes: Option<NonZeroU64>,
    /// Administrative calls per second.
    pub requests: Option<NonZeroU64>,
}

impl AccessMode {
    /// Converts a field of a message; `None` if the mode is unspecified or unknown.
    #[must_use]
    pub fn from_field(number: i32) -> Option<Self> {
        [Self::Open, Self::DryRun, Self::Login].into_iter().find(|mode| mode.to_field() == number)
    }

    /// Returns the value for a field of a message.
    #[must_use]
    pub fn to_field(self) -> i32 {
        match self {
            Self::Open => v1::AccessMode::Open.into(),
            Self::DryRun => v1::AccessMode::DryRun.into(),
            Self::Login => v1::AccessMode::Login.into(),
        }
    }
}

impl fmt::Display for AccessMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Open => "open",
            Self::DryRun => "dry-run",
            Self::Login => "login",
        })
    }
}

impl From<v1::Quota> for Quota {
    fn from(v1::Quota { produce_bytes, fetch_bytes, requests }: v1::Quota) -> Self {
        let [produce_bytes, fetch_bytes, requests] = [produce_bytes, fetch_bytes, requests].map(NonZeroU64::new);
        Self { produce_bytes, fetch_bytes, requests }
    }
}

impl From<Quota> for v1::Quota {
    fn from(Quota { produce_bytes, fetch_bytes, requests }: Quota) -> Self {
        let [produce_bytes, fetch_bytes, requests] =
            [produce_bytes, fetch_bytes, requests].map(|rate| rate.map_or(0, NonZeroU64::get));
        Self { produce_bytes, fetch_bytes, requests }
    }
}
