//! Gauges that count what is in use.

use prometheus_client::metrics::gauge::Gauge;

/// Adds one to a gauge until it is dropped.
#[derive(Debug)]
pub struct Counted {
    gauge: Gauge,
    amount: i64,
}

impl Counted {
    pub fn new(gauge: &Gauge) -> Self {
        Self::by(gauge, 1)
    }

    pub fn by(gauge: &Gauge, amount: i64) -> Self {
        gauge.inc_by(amount);
        Self { gauge: gauge.clone(), amount }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.gauge.dec_by(self.amount);
    }
}
