//! Alerts, traffic and lag, as the brokers report them.

pub mod alert;
pub mod ready;
pub mod top;
