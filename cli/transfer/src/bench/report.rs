//! The output of a benchmark.

use std::ops::Range;

use hdrhistogram::Histogram;
use serde_json::{Map, Value, json};
use tidelog_command::error::CommandError;
use tidelog_command::options::Outcome;
use tidelog_command::terminal::output::Output;

use super::clients::{Measured, Second, Totals, millis};

/// The percentiles of the latency that are reported.
const SHARES: [f64; 6] = [50.0, 90.0, 99.0, 99.9, 99.99, 100.0];

/// The results of the whole benchmark.
pub(super) struct Report {
    what: &'static str,
    totals: Totals,
    /// Records that were due but not sent or read.
    unsent: u64,
    /// The records were sent without acknowledgements, so they may not be stored.
    is_without_acks: bool,
}

/// Prints the results of one second, and marks it if it is outside the seconds that are `measured`.
pub(super) fn second(
    output: &mut Output,
    number: u64,
    measured: Range<u64>,
    second: &Second,
) -> Result<(), CommandError> {
    let (records, megabytes) = (second.records, second.bytes as f64 / 1e6);
    let p99 = second.latencies.map(|latencies| latencies.p99);
    let waited = p99.map_or_else(String::new, |p99| format!("  {p99:>9.2} ms (99 %)"));
    let is_warm_up = number < measured.start;
    let mark = match number {
        _ if is_warm_up => "  warm-up",
        _ if number >= measured.end => "  finishing",
        _ => "",
    };
    let text = format!("{:>4} s  {records:>9} records/s  {megabytes:>7.1} MB/s{waited}{mark}", number + 1);
    output.line(text, || {
        json!({
            "type": "second",
            "second": number + 1,
            "records": records,
            "bytes": second.bytes,
            "p99_ms": p99,
            "warm_up": is_warm_up,
        })
    })
}

impl Report {
    pub(super) fn of(what: &'static str, measured: &Measured, is_without_acks: bool) -> Self {
        let totals = measured.totals();
        // Every completed record has a latency sample, so a scheduled record without one failed or was never sent.
        let due = measured.due_count().unwrap_or(0);
        let unsent = due.saturating_sub(totals.latencies.len() + totals.failed);
        Self { what, totals, unsent, is_without_acks }
    }

    pub(super) fn write(&self, output: &mut Output) -> Result<(), CommandError> {
        let Totals { records, bytes, seconds, latencies, failed, .. } = &self.totals;
        let rate = if *seconds > 0.0 { *records as f64 / seconds } else { 0.0 };
        let bytes_rate = if *seconds > 0.0 { *bytes as f64 / seconds } else { 0.0 };
        let sent = if self.is_without_acks { " sent without acknowledgements" } else { "" };
        let megabytes = bytes_rate / 1e6;
        let text = format!("{records} records{sent} in {seconds:.1} s: {rate:.0} records/s, {megabytes:.1} MB/s");
        output.line(text, || {
            json!({
                "type": "bench",
                "bench": self.what,
                "records": records,
                "bytes": bytes,
                "seconds": seconds,
                "records_per_second": rate,
                "bytes_per_second": bytes_rate,
                "latency_ms": percentiles(latencies),
                "failed": failed,
                "unsent": self.unsent,
                "acked": !self.is_without_acks,
            })
        })?;
        if !latencies.is_empty() {
            output.heading("latency, from the time when a record was due:")?;
            for share in SHARES {
                let label = if share < 100.0 { format!("{share} %") } else { "max".to_owned() };
                output
                    .heading(format_args!("  {label:<8} {:>9.2} ms", millis(latencies.value_at_percentile(share))))?;
            }
        }
        if self.unsent > 0 {
            output.heading(format_args!("{} records were due but not completed in time", self.unsent))?;
        }
        Ok(())
    }

    /// Returns an error if records failed.
    pub(super) fn into_outcome(self) -> Result<Outcome, CommandError> {
        match self.totals.first_failure {
            None => Ok(Outcome::Done),
            Some(error) => Err(CommandError::BenchFailed { failed: self.totals.failed, error }),
        }
    }
}

fn percentiles(latencies: &Histogram<u64>) -> Value {
    if latencies.is_empty() {
        return Value::Null;
    }
    let mut object = Map::new();
    for share in SHARES {
        let name = if share < 100.0 { format!("p{share}") } else { "max".to_owned() };
        object.insert(name, millis(latencies.value_at_percentile(share)).into());
    }
    object.insert("mean".to_owned(), (latencies.mean() / 1000.0).into());
    Value::Object(object)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_percentile_is_reported_in_milliseconds_under_its_name() {
        let mut latencies = Histogram::new(3).unwrap();
        (1..=1000).for_each(|micros| latencies.record(micros).unwrap());

        let reported = percentiles(&latencies);
        assert_eq!(["p50", "p90", "p99", "max"].map(|name| reported[name].clone()), [0.5, 0.9, 0.99, 1.0]);
    }
}
