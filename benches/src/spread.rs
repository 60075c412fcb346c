//! Medians and percentiles.

/// Summary of several measurements.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Spread {
    /// The middle value, or the mean of the two middle ones.
    pub median: f64,
    /// The smallest value.
    pub min: f64,
    /// The largest value.
    pub max: f64,
}

impl Spread {
    /// Summarises at least one value.
    ///
    /// # Panics
    /// If there are no values.
    #[must_use]
    pub fn of(figures: impl IntoIterator<Item = f64>) -> Self {
        let mut figures: Vec<f64> = figures.into_iter().collect();
        figures.sort_by(f64::total_cmp);
        let (Some(&min), Some(&max)) = (figures.first(), figures.last()) else { panic!("there was no run") };
        let median = f64::midpoint(figures[(figures.len() - 1) / 2], figures[figures.len() / 2]);
        Self { median, min, max }
    }
}

/// Returns the requested percentiles. `per_mille` gives them in thousandths, so 990 means the 99th percentile.
///
/// The p-th percentile is the smallest sample that is greater than or equal to p percent of all samples.
///
/// # Panics
/// If there are no samples.
#[must_use]
pub fn percentiles<const N: usize>(mut samples: Vec<u64>, per_mille: [usize; N]) -> [u64; N] {
    samples.sort_unstable();
    per_mille.map(|share| samples[(samples.len() * share).div_ceil(1000).max(1) - 1])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_in_the_middle() {
        assert_eq!(Spread::of([3.0, 1.0, 2.0]), Spread { median: 2.0, min: 1.0, max: 3.0 });
        assert_eq!(Spread::of([4.0, 1.0]), Spread { median: 2.5, min: 1.0, max: 4.0 });
    }

    #[test]
    fn a_percentile_is_a_sample() {
        assert_eq!(percentiles((1..=200).rev().collect(), [0, 500, 990, 1000]), [1, 100, 198, 200]);
        assert_eq!(percentiles(vec![7], [990]), [7]);
        assert_eq!(percentiles((1..=2000).collect(), [500, 999, 1000]), [1000, 1998, 2000]);
    }
}
