//! The tables of the comparison with other systems, and Tidelog's targets in each.

use tidelog_benches::report::{Bound, Row, Section, Target};
use tidelog_benches::rounds::Rounds;

use super::{Figures, Work};

/// A table with a row for each workload, and a column for each system.
struct Table {
    durability: &'static str,
    tool: &'static str,
    /// Which of the tool's two figures the table shows.
    figure: usize,
    title: &'static str,
    /// The heading of the machine's limit.
    limit: &'static str,
    /// The target for the ratio of Tidelog to the best other system. It also says whether more or less is better.
    to_best: Bound,
    to_limit: Option<LimitTarget>,
}

/// A target for Tidelog in relation to the machine's limit.
#[derive(Clone, Copy)]
enum LimitTarget {
    /// At least this share of the limit.
    Share(f64),
    /// At most twice the latency of the disk, plus 0.5 ms.
    Tail,
}

const AHEAD: Bound = Bound::AtLeast(1.0);
const BELOW: Bound = Bound::AtMost(1.0);

#[rustfmt::skip]
const TABLES: [Table; 8] = [
    Table { durability: "synced", tool: "produce", figure: 0, limit: "group commit", to_best: Bound::AtLeast(3.0),
        title: "Produce, synced before the ack, MB/s of values", to_limit: None },
    Table { durability: "synced", tool: "produce", figure: 1, limit: "group commit", to_best: BELOW,
        title: "Produce, synced before the ack, server CPU s/GB", to_limit: None },
    Table { durability: "synced", tool: "acked", figure: 0, limit: "fdatasync", to_best: BELOW,
        title: "Latency of a synced ack at 2,000 records/s, p50, ms", to_limit: None },
    Table { durability: "synced", tool: "acked", figure: 1, limit: "fdatasync", to_best: BELOW,
        title: "Latency of a synced ack at 2,000 records/s, p99, ms", to_limit: Some(LimitTarget::Tail) },
    Table { durability: "unsynced", tool: "produce", figure: 0, limit: "gRPC stream", to_best: AHEAD,
        title: "Produce, acks without a sync, MB/s of values", to_limit: Some(LimitTarget::Share(0.45)) },
    Table { durability: "unsynced", tool: "produce", figure: 1, limit: "gRPC stream", to_best: BELOW,
        title: "Produce, acks without a sync, server CPU s/GB", to_limit: None },
    Table { durability: "unsynced", tool: "consume", figure: 0, limit: "gRPC stream", to_best: AHEAD,
        title: "Catch-up consume, MB/s of values", to_limit: Some(LimitTarget::Share(0.7)) },
    Table { durability: "unsynced", tool: "consume", figure: 1, limit: "gRPC stream", to_best: BELOW,
        title: "Catch-up consume, server CPU s/GB", to_limit: None },
];

/// Returns the tables of one durability. Each round has the figures of `systems`, which start with Tidelog, and then
/// those of the machine's limits.
pub(super) fn of(durability: &str, systems: &[&'static str], works: &[Work], rounds: &[Vec<Figures>]) -> Vec<Section> {
    let tables = TABLES.iter().filter(|table| table.durability == durability);
    tables.map(|table| table.section(systems, works, rounds)).collect()
}

impl Table {
    fn section(&self, systems: &[&'static str], works: &[Work], rounds: &[Vec<Figures>]) -> Section {
        let mut works = works.to_vec();
        works.sort_by_key(|work| (u32::MAX - work.value_bytes, work.partitions));
        let (mut rows, mut targets, limit) = (Vec::new(), Vec::new(), systems.len());
        for Work { name, .. } in works {
            let figure = |figures: &Figures| figures[&(self.tool, name)][self.figure];
            let figures = Rounds::of(rounds.iter().map(|round| round.iter().map(figure).collect()).collect());
            let mut cells: Vec<_> = (0..=limit).map(|column| figures.spread(|round| round[column])).collect();
            if limit > 1 {
                let better = if matches!(self.to_best, Bound::AtLeast(_)) { f64::max } else { f64::min };
                let ratio = figures.spread(|round| round[0] / round[1..limit].iter().copied().fold(f64::NAN, better));
                targets.push(Target::new(format!("{name}, to the best peer"), self.to_best, ratio.median));
                cells.push(ratio);
            }
            targets.extend(self.to_limit.map(|target| match target {
                LimitTarget::Share(share) => {
                    let found = figures.spread(|round| round[0] / round[limit]).median;
                    Target::new(format!("{name}, to the {}", self.limit), Bound::AtLeast(share), found)
                }
                LimitTarget::Tail => {
                    let found = figures.spread(|round| round[0] / (2.0 * round[limit] + 0.5)).median;
                    Target::new(format!("{name}, to 2 x {} + 0.5 ms", self.limit), BELOW, found)
                }
            }));
            rows.push(Row { name: name.to_owned(), cells });
        }
        let ratio = (limit > 1).then_some("to the best peer");
        let columns = systems.iter().copied().chain([self.limit]).chain(ratio).collect();
        Section { title: self.title, charted: if self.figure == 0 { limit } else { 0 }, columns, rows, targets }
    }
}

#[cfg(test)]
mod tests {
    use super::super::WORKS;
    use super::*;

    #[test]
    fn ratios_are_taken_within_each_round_to_the_best_peer() {
        let turn = |figure: f64| ["produce", "consume"].map(|tool| ((tool, WORKS[0].name), [figure; 2])).into();
        let rounds = [[8.0, 2.0, 4.0, 16.0], [30.0, 10.0, 5.0, 100.0], [4.0, 1.0, 1.0, 5.0]];
        let rounds = rounds.map(|round| round.map(turn).to_vec());
        let tables = of("unsynced", &["Tidelog", "A", "B"], &WORKS[..1], &rounds);
        let found = |table: &Section| table.targets.iter().map(|target| target.found).collect::<Vec<_>>();
        assert_eq!((found(&tables[0]), found(&tables[1])), (vec![3.0, 0.5], vec![4.0]));
    }
}
