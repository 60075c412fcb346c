//! Samples the resource usage of a broker process.

use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use tidelog_testkit::BrokerProcess;

use crate::broker_process;
use crate::process_usage::ProcessUsage;
use crate::report::Row;
use crate::spread::Spread;
use crate::{Outcome, interrupt};

/// Interval between two samples.
const INTERVAL: Duration = Duration::from_millis(100);

/// Bytes per mebibyte.
const MIB: f64 = 1024.0 * 1024.0;

/// The columns of [`Samples::row`].
pub const COLUMNS: [&str; 4] = ["% of a core", "anonymous MiB", "resident MiB", "descriptors"];

/// A series of at least two consecutive samples.
#[derive(Debug)]
pub struct Samples(Vec<(Instant, ProcessUsage)>);

impl Samples {
    /// Takes samples for at least a second, including one at the start and one at the end.
    ///
    /// # Errors
    /// If the broker exits, or the program is interrupted.
    pub fn take(broker: &BrokerProcess, seconds: u64) -> Outcome<Self> {
        let end = Instant::now() + Duration::from_secs(seconds);
        let mut taken = Vec::new();
        loop {
            interrupt::check()?;
            let usage =
                ProcessUsage::of(broker.process.0.id()).map_err(|error| format!("the broker has exited: {error}"))?;
            taken.push((Instant::now(), usage));
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(Self(taken));
            }
            thread::park_timeout(left.min(INTERVAL));
        }
    }

    /// Runs a `tidelog` command, and meanwhile takes one series of samples for each duration in `seconds`. Returns the
    /// last JSON object that the command prints, and the samples.
    ///
    /// # Errors
    /// If the command fails, the broker exits, or the program is interrupted.
    pub fn during<const N: usize>(
        broker: &BrokerProcess,
        arguments: &str,
        seconds: [u64; N],
    ) -> Outcome<(Value, [Self; N])> {
        thread::scope(|scope| {
            let load = scope.spawn(|| broker_process::run(&broker.address, arguments));
            let samples = seconds.map(|seconds| Self::take(broker, seconds));
            let printed = load.join().unwrap_or_else(|_| Err("the thread of the load panicked".into()))?;
            let samples: Vec<Self> = samples.into_iter().collect::<Outcome<_>>()?;
            Ok((printed, samples.try_into().map_err(|_| "a sample is missing")?))
        })
    }

    /// Returns a table row in the order of [`COLUMNS`].
    ///
    /// # Panics
    /// Never, because there is always a sample.
    #[must_use]
    pub fn row(&self, name: &str) -> Row {
        let [(start, first), .., (end, last)] = self.0[..] else { panic!("there are two samples") };
        let cpu_percent = 100.0 * (last.cpu_seconds - first.cpu_seconds) / end.duration_since(start).as_secs_f64();
        let spread = |figure: fn(&ProcessUsage) -> f64| Spread::of(self.0.iter().map(|(_, usage)| figure(usage)));
        let cells = vec![
            Spread::of([cpu_percent]),
            spread(|usage| usage.resident_anonymous_bytes as f64 / MIB),
            spread(|usage| usage.resident_bytes as f64 / MIB),
            spread(|usage| usage.open_descriptors as f64),
        ];
        Row { name: name.to_owned(), cells }
    }
}
