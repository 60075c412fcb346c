//! Computes percentiles from the histogram in a broker's metrics.

/// The buckets of `tidelog_produce_seconds`: upper bounds in seconds, and cumulative counts of batches.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Latencies(Vec<(f64, f64)>);

impl Latencies {
    pub(super) fn read(metrics: &str) -> Self {
        let bucket = |line: &str| {
            let (end, count) = line.strip_prefix("tidelog_produce_seconds_bucket{le=\"")?.split_once("\"} ")?;
            Some((if end == "+Inf" { f64::INFINITY } else { end.parse().ok()? }, count.trim().parse().ok()?))
        };
        Self(metrics.lines().filter_map(bucket).collect())
    }

    /// Returns the p50 and p99 produce latency in milliseconds. Counts only the batches since the earlier histogram
    /// `before`, and returns `None` if there were none.
    pub(super) fn since(&self, before: &Self) -> Option<[f64; 2]> {
        let earlier = |place: usize| before.0.get(place).map_or(0.0, |(_, count)| *count);
        let counts: Vec<(f64, f64)> =
            self.0.iter().enumerate().map(|(place, (end, count))| (*end, count - earlier(place))).collect();
        let all = counts.last().map(|(_, count)| *count).filter(|all| *all > 0.0)?;
        Some([0.5, 0.99].map(|share| within(&counts, share * all)))
    }
}

/// Estimates the latency, in milliseconds, within which the fastest `wanted` batches completed. Interpolates linearly
/// within a histogram bucket.
fn within(counts: &[(f64, f64)], wanted: f64) -> f64 {
    let (mut start, mut below) = (0.0, 0.0);
    for (end, count) in counts {
        if *count >= wanted {
            let share = if end.is_finite() { (end - start) * (wanted - below) / (count - below) } else { 0.0 };
            return 1000.0 * (start + share);
        }
        (start, below) = (*end, *count);
    }
    1000.0 * start
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_cover_only_batches_since_the_previous_sample() {
        let metrics = |counts: [u32; 3]| {
            let [one, two, all] = counts;
            Latencies::read(&format!(
                "# TYPE tidelog_produce_seconds histogram\n\
                 tidelog_produce_seconds_bucket{{le=\"0.001\"}} {one}\n\
                 tidelog_produce_seconds_bucket{{le=\"0.002\"}} {two}\n\
                 tidelog_produce_seconds_bucket{{le=\"+Inf\"}} {all}\n\
                 tidelog_produce_seconds_count {all}\n"
            ))
        };
        let before = metrics([1000, 1000, 1000]);
        assert_eq!(before.since(&before), None);
        assert_eq!(metrics([1000, 1100, 1100]).since(&before), Some([1.5, 1.99]));
        assert_eq!(metrics([1050, 1050, 1100]).since(&before), Some([1.0, 2.0]));
    }
}
