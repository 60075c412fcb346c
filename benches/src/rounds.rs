//! Measures several systems in turn, so that disturbances on the machine affect all of them.

use crate::report::Row;
use crate::spread::Spread;
use crate::{Outcome, interrupt};

/// One measurement of one system, including setup and cleanup. Returns the measured values.
pub type Turn<'a> = dyn FnMut() -> Outcome<Vec<f64>> + 'a;

/// The heading of a column, and its value, which is computed from the values of each round.
pub type Column = (&'static str, fn(&[f64]) -> f64);

/// The values of all turns.
#[derive(Clone, Debug)]
pub struct Rounds {
    /// The values of each round, in the order of the contestants.
    figures: Vec<Vec<f64>>,
}

impl Rounds {
    /// Measures each contestant `rounds` times, in turn.
    ///
    /// # Errors
    /// If a turn fails, or the program is interrupted.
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

    /// Uses existing values: one line per round, in the order of the contestants.
    #[must_use]
    pub const fn of(figures: Vec<Vec<f64>>) -> Self {
        Self { figures }
    }

    /// Computes one value from the values of each round, and summarises the results.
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

/// Measures each load once in every round, in turn. Returns a table row for each, with a cell for each value.
///
/// # Errors
/// If a turn fails, or the program is interrupted.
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
