//! The results of `tidelog bench`, including runs in which a broker stalls.

use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tidelog_testkit::{Process, pass, poll};

use crate::broker::Broker;
use crate::http::get;

fn number(object: &Value, path: &str) -> f64 {
    object.pointer(path).and_then(Value::as_f64).unwrap_or_else(|| panic!("{path} in {object}"))
}

/// Reads all output of a benchmark run, and passes each object to `watch` as soon as it is printed. Returns the final
/// report, and the report of each second.
fn report_of(bench: &mut Process, watch: impl FnMut(&Value)) -> (Value, Vec<Value>) {
    let objects = bench.lines().map(|line| serde_json::from_str::<Value>(&line).unwrap()).inspect(watch);
    let (reports, others): (Vec<Value>, Vec<Value>) = objects.partition(|object: &Value| object["type"] == "bench");
    let [report] = reports.try_into().expect("one report");
    (report, others.into_iter().filter(|object| object["type"] == "second").collect())
}

/// Returns a latency that more than half of the `measured` records cannot exceed, by the reports of the single
/// `seconds`. The first second is the warm-up, in which 1,000 records were due.
///
/// A busy machine raises this bound together with the median, so the comparison needs no allowance for it. Returns
/// `None` if half of the records were acknowledged only after the last report.
fn median_bound_ms(seconds: &[Value], measured: f64) -> Option<f64> {
    let (warm_up, later) = seconds.split_first().expect("the warm-up is reported");
    let mut later: Vec<&Value> = later.iter().filter(|second| !second["p99_ms"].is_null()).collect();
    later.sort_by(|a, b| number(a, "/p99_ms").total_cmp(&number(b, "/p99_ms")));

    // Records of the warm-up that were acknowledged later are in these seconds, but not among the measured records.
    let mut faster = number(warm_up, "/records") - 1000.0;
    later.into_iter().find_map(|second| {
        faster += (0.99 * number(second, "/records")).floor();
        (faster > measured / 2.0).then(|| number(second, "/p99_ms"))
    })
}

#[test]
fn a_bench_counts_stored_records_and_shows_a_stall_in_its_latencies() {
    let broker = Broker::start();
    let more = "--keep --topic measured --clients 2 --output json";
    let line = format!("bench produce --rate 1000 --duration 4 --warm-up 1 --size 100..300 {more}");
    let mut bench = broker.spawn(&line);
    let (report, seconds) = report_of(&mut bench, |object| {
        if object["second"] == 2 {
            broker.signal(Signal::STOP);
            pass(Duration::from_millis(500));
            broker.signal(Signal::CONT);
        }
    });
    assert_eq!(bench.wait(), 0);

    // 4,000 records are due after the warm-up. On a busy machine, late acks move records into and out of that time.
    let records = number(&report, "/records");
    let late = number(&report, "/latency_ms/max") + number(&report, "/unsent");
    assert!(((4000.0 - late).min(3000.0)..5000.0).contains(&records), "{report}");
    assert!((number(&report, "/records_per_second") * 4.0 - records).abs() < 1.0, "{report}");
    assert_eq!(number(&report, "/failed"), 0.0, "{report}");
    // On a busy machine, the run may end before the last records are sent.
    let unsent = number(&report, "/unsent");
    // An eighth of the records were due while the broker was paused, and half of those waited at least 250 ms. The
    // pause must therefore show in the highest latencies, even on a busy machine.
    let slowest = number(&report, "/latency_ms/max");
    assert!(slowest > 400.0, "{report}");
    assert!(number(&report, "/latency_ms/p99") > 300.0, "{report}");
    // The pause must not show in the median, which is at most the latency of the seconds without the pause.
    let bound = median_bound_ms(&seconds, 4000.0 - unsent).unwrap_or(slowest);
    assert!(number(&report, "/latency_ms/p50") <= bound, "the median exceeds {bound} ms: {report} {seconds:?}");

    // The broker must have stored every record that was sent, and the ack counts must roughly add up to that number.
    let seconds: f64 = seconds.iter().map(|second| number(second, "/records")).sum();
    let stored = broker.done("consume measured -o :end --meta-only").lines().count() as f64;
    assert!((stored + unsent - 5000.0).abs() < 1.0, "{stored} records are stored, {unsent} were not sent");
    assert!(seconds >= records && seconds <= stored, "{seconds} of {stored}");

    // The broker's own produce and fetch counters must match the number of stored records.
    let (_, metrics) = get(&broker.http_address, "/metrics", "localhost");
    for counter in ["produce", "fetch"] {
        let line = format!("tidelog_{counter}_records_total{{topic=\"measured\"}} {stored}\n");
        assert!(metrics.contains(&line), "{line} is not in {metrics}");
    }
}

#[test]
fn consume_and_e2e_are_measured_and_temporary_topics_are_deleted() {
    let broker = Broker::start();
    broker.refuses("bench consume --topic filled", "tidelog bench produce --topic filled --keep");
    // On a busy machine, a run of a second can end before its first record.
    let report = |line: &str| {
        poll(line, || {
            let [report] = broker.json(line, "bench").try_into().expect("one report");
            (number(&report, "/records") > 0.0).then_some(report)
        })
    };
    // Without a rate, the batches are so large that this can happen in every run.
    broker.done("bench produce --topic filled --keep --duration 1 --warm-up 0");
    report("bench produce --topic filled --keep --rate 200 --duration 1 --warm-up 0");
    let chart = broker.path("chart.svg");
    let read = broker.done(&format!("bench consume --topic filled --duration 1 --chart {chart}"));
    assert!(read.contains("records/s"), "{read}");
    assert!(std::fs::read_to_string(chart).unwrap().ends_with("</svg>\n"));

    let read: Value = report("bench consume --topic filled --rate 50 --duration 2 --warm-up 0");
    assert!((1.0..=100.0).contains(&number(&read, "/records")), "{read}");
    assert!(number(&read, "/latency_ms/p50") > 0.0, "{read}");
    let both = report("bench e2e --rate 200 --duration 1 --warm-up 0");
    assert!(number(&both, "/latency_ms/p50") > 0.0, "{both}");
    let topics = broker.done("topic list");
    assert!(topics.contains("filled") && !topics.contains("tidelog-bench"), "{topics}");

    assert_eq!(broker.json("top -n 1 -i 1", "topic")[0]["topic"], "filled");
    assert_eq!(broker.json("top -n 1 -i 1", "broker")[0]["produced_bytes_per_second"], 0);
}

#[test]
fn an_interrupted_bench_ends_early_and_reports_the_time_it_ran() {
    let broker = Broker::start();
    let started = Instant::now();
    let mut bench = broker.spawn("bench produce --rate 500 --duration 3600 --warm-up 0 --output json");
    let pid = Pid::from_child(&bench.0);
    let mut is_interrupted = false;
    let (report, _) = report_of(&mut bench, |object| {
        if object["records"].as_u64() > Some(0) && !is_interrupted {
            kill_process(pid, Signal::INT).unwrap();
            is_interrupted = true;
        }
    });
    assert!(is_interrupted, "records were acknowledged");
    assert_eq!(bench.wait(), 1, "the bench ended before its duration, which is a failure");
    assert!((1.0..started.elapsed().as_secs_f64()).contains(&number(&report, "/seconds")), "{report}");
    // The unsent count also includes records in flight: up to 500 records/s times the longest latency.
    let in_flight = 500.0 * number(&report, "/latency_ms/max") / 1000.0;
    assert!(number(&report, "/unsent") < 50.0 + in_flight, "{report}");
    assert_eq!(broker.done("topic list --output json"), "", "the temporary topic is deleted");
}

#[test]
fn an_unoptimised_build_says_so() {
    let broker = Broker::start();
    let mut bench = broker.spawn("bench produce --rate 10 --duration 1 --warm-up 0");
    assert_eq!(bench.errors().contains(crate::shell::UNOPTIMISED), cfg!(debug_assertions));
}
