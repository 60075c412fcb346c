//! Schedules: submit a task to a queue at fixed times, called ticks.
//!
//! - `cron`: finds the ticks of a cron expression in a time zone. Pure
//! - `definition`: checks a schedule. Pure
//! - `calls`: creates, lists and deletes schedules, which the metadata stores
//! - `ticker`: submits the tasks, once for each tick

pub mod calls;
mod cron;
pub mod definition;
pub mod ticker;
