//! Tiered storage on real brokers, with a directory as the store. `tests/interop/s3` checks it at full size.

mod brokers;
mod cluster;
mod deletion;
mod downloads;
mod faults;
mod queues;
mod readers;
mod reading;
