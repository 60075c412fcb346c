//! Tests of a broker and the client crate.

mod administration;
mod clean_up;
mod closing;
mod conveniences;
mod group_workers;
mod groups;
mod queues;
mod readers;
mod records;
mod restarts;
mod tables;
mod traces;
mod transactions;
