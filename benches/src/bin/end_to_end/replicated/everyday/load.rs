//! The size, rate and duration of a load.

use clap::ValueEnum;

/// The size of a value, as in `EverydayDriver.java`.
pub(super) const VALUE_BYTES: usize = 1000;

pub(super) const REPLICAS: u32 = 3;

/// A load ends early after this many records, which limits the replicas of a topic to about 7.5 GB.
pub(super) const RECORDS_MAX: u32 = 2_500_000;

/// What a producer sends. Each copy of a fan-out counts as a record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    /// The number of partitions or queues.
    pub(super) width: u32,
    pub(super) rate: Rate,
    pub(super) seconds: u32,
}

/// How fast a producer sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Rate {
    /// 2,000 records/s. Each copy of a fan-out counts as a record.
    Fixed,
    /// As fast as the client accepts records.
    Highest,
}

impl Rate {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Fixed => "2,000/s",
            Self::Highest => "highest rate",
        }
    }

    pub(super) const fn records_per_second(self) -> Option<u32> {
        match self {
            Self::Fixed => Some(2000),
            Self::Highest => None,
        }
    }
}
