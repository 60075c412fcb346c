//! The error of a broker without the feature `protocols`.

/// The broker was built without the feature `protocols`, but a config or the cluster's data needs it.
#[derive(Debug, thiserror::Error)]
#[error(
    "{cause} needs the feature `protocols` of tidelog-server; remove `default-features = false` from that dependency"
)]
pub struct NeedsProtocols {
    pub(crate) cause: String,
}
