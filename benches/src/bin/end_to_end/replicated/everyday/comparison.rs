//! Lets clusters take turns at the same loads, and compares their figures.

use std::path::Path;

use tidelog_benches::Outcome;
use tidelog_benches::raw::wait_for_space;
use tidelog_benches::report::Row;
use tidelog_benches::spread::Spread;
use tidelog_benches::stalls::repeat_stalled;

use super::cluster::Cluster;
use super::load::{Load, Rate};
use super::route::Generator;
use super::turn::{self, COLUMNS, Turn};
use crate::replicated::driver::Driver;
use crate::scale::Scale;

/// The name of the build under test.
pub(super) const TESTED: &str = "Tidelog";
pub(super) const BASELINE: &str = "baseline";

/// The rate and the partitions or queues of each load of a warm-up, with its share of the time in percent.
const WARM_UP: [(Rate, u32, u32); 3] = [(Rate::Highest, 100, 20), (Rate::Fixed, 100, 50), (Rate::Fixed, 6, 30)];

/// A cluster and the client that loads it.
#[derive(Clone, Copy)]
pub(super) struct Contestant<'a> {
    /// [`TESTED`], [`BASELINE`] or the name of a peer.
    pub(super) system: &'static str,
    pub(super) cluster: &'a Cluster,
    pub(super) generator: Generator,
}

/// What all turns share.
pub(super) struct Comparison<'a> {
    pub(super) dir: &'a Path,
    pub(super) scale: &'a Scale,
    /// `None` if no Java client takes part.
    pub(super) driver: Option<Driver>,
}

impl Comparison<'_> {
    /// Runs unmeasured loads for `seconds`, in which JVMs compile their code and append journals grow.
    pub(super) fn warm_up(&mut self, contestant: Contestant<'_>, seconds: u32) -> Outcome<()> {
        for (rate, width, percent) in WARM_UP {
            let load = Load { width, rate, seconds: seconds * percent / 100 };
            if load.seconds > 0 {
                eprintln!("warm-up: {}, {} s", contestant.name(), load.seconds);
                let mut route =
                    contestant.generator.open(&contestant.cluster.bootstrap(), width, self.driver.as_mut())?;
                route.run(load)?;
                route.close()?;
                wait_for_space(self.dir)?;
            }
        }
        Ok(())
    }

    /// Measures a load in all rounds. Returns a row for each contestant, and the ratios of the tested build to the
    /// others. The names of the rows begin with `label`.
    pub(super) fn measure(&mut self, label: &str, load: Load, contestants: &[Contestant<'_>]) -> Outcome<Vec<Row>> {
        let mut turns = vec![Vec::new(); contestants.len()];
        for round in 0..self.scale.rounds {
            for number in order(round, contestants.len()) {
                let name = format!("{label}: {}", contestants[number].name());
                let turn = self.turn(contestants[number], load).map_err(|error| format!("{name}: {error}"))?;
                eprintln!("round {}, {name}: {turn:.1?}", round + 1);
                turns[number].push(turn);
            }
        }
        let measured = || contestants.iter().zip(&turns);
        let mut rows: Vec<Row> = measured().map(|(it, turns)| row(format!("{label}: {}", it.name()), turns)).collect();
        for (tested, ours) in measured().filter(|(it, _)| it.system == TESTED) {
            for (other, theirs) in measured().filter(|(other, _)| tested.is_compared_with(other)) {
                let ratios: Vec<Turn> = ours.iter().zip(theirs).map(|(ours, theirs)| ratio(ours, theirs)).collect();
                rows.push(row(format!("{label}: {} / {}", tested.name(), other.system), &ratios));
            }
        }
        Ok(rows)
    }

    fn turn(&mut self, contestant: Contestant<'_>, load: Load) -> Outcome<Turn> {
        let mut attempt = || {
            let route = contestant.generator.open(&contestant.cluster.bootstrap(), load.width, self.driver.as_mut())?;
            turn::measure(route, load, contestant.cluster, self.dir, self.scale)
        };
        // At the highest rate, the load itself delays a bare sync.
        if load.rate == Rate::Highest { Ok(attempt()?.0) } else { repeat_stalled(attempt) }
    }
}

impl Contestant<'_> {
    fn name(&self) -> String {
        format!("{}, {}", self.system, self.generator.name())
    }

    /// Returns whether `other` is a peer, or the baseline with the same client.
    fn is_compared_with(&self, other: &Self) -> bool {
        match other.system {
            TESTED => false,
            BASELINE => other.generator == self.generator,
            _ => true,
        }
    }
}

/// Returns the order of the contestants in a round. Every second round is reversed, because the clients' JVM keeps
/// getting faster, which favours the later turns.
fn order(round: usize, contestants: usize) -> Vec<usize> {
    let mut order: Vec<usize> = (0..contestants).collect();
    if round % 2 == 1 {
        order.reverse();
    }
    order
}

/// Divides each figure. A ratio to zero is not a figure.
fn ratio(ours: &Turn, theirs: &Turn) -> Turn {
    std::array::from_fn(|column| if theirs[column] == 0.0 { f64::NAN } else { ours[column] / theirs[column] })
}

fn row(name: String, turns: &[Turn]) -> Row {
    let cell = |column| Spread::of(turns.iter().map(|turn: &Turn| turn[column]));
    Row { name, cells: (0..COLUMNS.len()).map(cell).collect() }
}
