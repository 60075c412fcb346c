//! Tests of the layers without I/O. Those with brokers are in `tests/protocols/amqp`.

mod message;
mod policies;
mod topology;
mod wire;

use prost::Message as _;

use crate::topology::Topology;
use crate::topology::entry::{Change, key_of};
use crate::wire::table::{Table, Value};

/// A linear congruential generator.
struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.0 >> 33).unwrap() % end
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }
}

/// Runs a check for many seeds, or for the one in `TIDELOG_SEED`.
fn for_seeds(count: u64, check: fn(&mut Random)) {
    let only = std::env::var("TIDELOG_SEED").ok().map(|seed| seed.parse().unwrap());
    for seed in only.map_or(1..=count, |seed| seed..=seed) {
        assert!(std::panic::catch_unwind(|| check(&mut Random(seed))).is_ok(), "TIDELOG_SEED={seed}");
    }
}

fn hex(text: &str) -> Vec<u8> {
    let digits = text.replace(' ', "");
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
}

/// Returns the topology after these records.
pub(crate) fn topology_of(changes: impl IntoIterator<Item = Change>) -> Topology {
    let mut topology = Topology::default();
    for (offset, (id, entry)) in (0..).zip(changes) {
        topology.apply(offset, Some(key_of(id).as_bytes()), entry.map(|it| it.encode_to_vec()).as_deref());
    }
    topology
}

pub(crate) fn table(entries: &[(&str, Value<'_>)]) -> Table {
    entries.iter().fold(Table::default(), |table, (key, value)| table.with(key, *value))
}
