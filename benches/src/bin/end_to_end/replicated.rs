//! Measures what a record costs three brokers, beside another build of Tidelog and beside other systems.

pub(crate) mod builds;
pub(crate) mod comparison;
mod driver;
pub(crate) mod everyday;
mod figures;
mod own_client;
