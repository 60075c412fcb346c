//! Queues: Tidelog beside other systems, and beside its own targets.

pub(crate) mod comparison;
mod loads;
mod raw_member;
pub(crate) mod targets;
mod workers;
