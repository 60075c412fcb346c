//! Tests of a broker and the client crate.

mod administration;
mod blocking;
mod clean_up;
mod closing;
mod conveniences;
mod group_workers;
mod groups;
mod many_consumers;
mod own_offsets;
mod queues;
mod readers;
mod reconnecting_members;
mod records;
mod restarts;
mod tables;
mod traces;
mod transactions;
mod warnings;
