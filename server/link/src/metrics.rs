//! The metrics of a protocol.

use prometheus_client::metrics::gauge::Gauge;

/// Defines the struct `Metrics`. The name of each metric is the prefix and its field.
#[macro_export]
macro_rules! metrics {
    ($prefix:literal; $($field:ident: $type:ty, $help:literal;)*) => {
        #[derive(Debug, Default)]
        pub(crate) struct Metrics { $(pub(crate) $field: $type,)* }

        impl Metrics {
            pub(crate) fn registered(registry: &tidelog_broker::metrics::Metrics) -> Self {
                let metrics = Self::default();
                $(registry.register(concat!($prefix, stringify!($field)), $help, metrics.$field.clone());)*
                metrics
            }
        }
    };
}

/// Adds one to a gauge until it is dropped.
#[derive(Debug)]
pub struct Counted(Gauge);

impl Counted {
    pub fn new(gauge: &Gauge) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.dec();
    }
}
