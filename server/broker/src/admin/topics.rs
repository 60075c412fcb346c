//! Calls that create, change and describe topics.

pub mod alter_configs;
pub mod create_partitions;
pub mod delete;
pub mod delete_records;
pub mod describe;
pub mod describe_configs;
