//! Queue benchmarks, which compare Tidelog with other systems and with its own performance targets.

pub(crate) mod comparison;
pub(crate) mod loads;
mod raw_member;
pub(crate) mod targets;
mod workers;
