//! Alerts, traffic and lag, as the brokers report them.

pub(crate) mod alert;
pub(crate) mod ready;
pub(crate) mod top;
