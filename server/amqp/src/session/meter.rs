//! Counts memory for one user of it, and for the broker.

use std::sync::Arc;

use futures_util::task::AtomicWaker;
use prometheus_client::metrics::gauge::Gauge;

#[derive(Debug)]
pub(crate) struct Meter {
    own: Gauge,
    total: Gauge,
    /// Woken when a charge ends.
    pub(crate) freed: AtomicWaker,
}

/// Bytes that count until this is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    meter: Arc<Meter>,
    bytes: i64,
}

impl Meter {
    pub(crate) fn new(total: &Gauge) -> Arc<Self> {
        Arc::new(Self { own: Gauge::default(), total: total.clone(), freed: AtomicWaker::new() })
    }

    pub(crate) fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        let mut charge = Charge { meter: Arc::clone(self), bytes: 0 };
        charge.add(bytes);
        charge
    }

    /// Checks whether this meter exceeds `own_max`, or the broker exceeds `total_max`. A meter with at most `spared`
    /// bytes is not blamed for the others.
    pub(crate) fn exceeds(&self, spared: u64, own_max: u64, total_max: u64) -> bool {
        let own = self.own.get().unsigned_abs();
        own > own_max || own > spared && self.total.get().unsigned_abs() > total_max
    }
}

impl Charge {
    pub(crate) fn add(&mut self, bytes: usize) {
        let bytes = (bytes as u64).cast_signed();
        self.bytes += bytes;
        self.meter.own.inc_by(bytes);
        self.meter.total.inc_by(bytes);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.meter.own.dec_by(self.bytes);
        self.meter.total.dec_by(self.bytes);
        self.meter.freed.wake();
    }
}
