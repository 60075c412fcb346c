//! Measures several systems in turn, so that disturbances on the machine affect all of them.

pub use crate::report::Column;
use crate::report::Row;
use crate::spread::Spread;
use crate::{Outcome, interrupt};

/// A function that measures one system once, including setup and cleanup. It returns the measured values.
pub type Turn<'a> = dyn FnMut() -> Outcome<Vec<f64>> + 'a;

/// The results of all rounds. A round measures each compared system once.
#[derive(Clone, Debug)]
pub struct Rounds {
    /// For each round, the values of all systems, concatenated in the order in which the systems were measured.
    figures: Vec<Vec<f64>>,
}

impl Rounds {
    /// Runs `rounds` rounds. Each round calls every function in `contestants` once, to measure one of the compared
    /// systems.
    ///
    /// # Errors
    /// If a measurement fails, or the program is interrupted.
    pub fn run(rounds: usize, contestants: &mut [&mut Turn<'_>]) -> Outcome<Self> {
        let mut figures = vec![Vec::new(); rounds];
        for round in &mut figures {
            for contestant in &mut *contestants {
                interrupt::check()?;
                round.extend(contestant()?);
            }
        }
        Ok(Self { figures })
    }

    /// Wraps values that were already measured. Each inner vector holds the values of all systems for one round.
    #[must_use]
    pub const fn of(figures: Vec<Vec<f64>>) -> Self {
        Self { figures }
    }

    /// Applies `of` to the measurements of each round, and returns the median, minimum and maximum of the results.
    ///
    /// # Panics
    /// If there was no round.
    #[must_use]
    pub fn spread(&self, of: impl Fn(&[f64]) -> f64) -> Spread {
        Spread::of(self.figures.iter().map(|round| of(round)))
    }

    /// Returns a table row.
    ///
    /// # Panics
    /// If there was no round.
    #[must_use]
    pub fn row(&self, name: impl Into<String>, columns: &[Column]) -> Row {
        Row { name: name.into(), cells: columns.iter().map(|(_, of)| self.spread(of)).collect() }
    }
}

/// Measures each workload in `loads` once per round. Returns one table row per workload, with one cell per measured
/// value.
///
/// # Errors
/// If a measurement fails, or the program is interrupted.
///
/// # Panics
/// If there was no round.
pub fn rows<T, const N: usize>(
    rounds: usize,
    loads: &[(&str, T)],
    mut turn: impl FnMut(&T) -> Outcome<[f64; N]>,
) -> Outcome<Vec<Row>> {
    let mut figures = vec![Vec::new(); rounds];
    for round in &mut figures {
        for (_, load) in loads {
            interrupt::check()?;
            round.extend(turn(load)?);
        }
    }
    let figures = Rounds::of(figures);
    let cells = |load: usize| (0..N).map(|cell| figures.spread(|round| round[load * N + cell])).collect();
    Ok(loads.iter().enumerate().map(|(load, (name, _))| Row { name: (*name).to_owned(), cells: cells(load) }).collect())
}
