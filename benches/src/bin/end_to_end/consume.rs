//! Catch-up consume: gRPC alone compared with Tidelog, from data in the page cache.

use tidelog_benches::Outcome;
use tidelog_benches::report::{Bound, Section, Target};
use tidelog_benches::rounds::{Column, Rounds};

use crate::bare_client::{BareServer, MessageSize, Windows};
use crate::scale::Scale;
use crate::shape::Shape;
use crate::tidelog::{Consumed, Reading, Tidelog};
use crate::values::Values;
use crate::workload::{Filled, expect_records, fill};

/// Bytes per gigabyte.
const GB: f64 = 1e9;

/// Target for Tidelog's throughput, as a fraction of the throughput of a bare gRPC stream.
const SHARE_WANTED: f64 = 0.7;

/// Target for the broker's CPU time, in seconds per gigabyte of batches.
const CPU_SECONDS_WANTED: f64 = 0.6;

/// Bytes that a broker reads from a partition and sends in one message.
const READ_BYTES: usize = 512 * 1024;

/// Values of a round, by index:
/// - 0-1: gRPC stream (speed, CPU time)
/// - 2-3: gRPC stream with default windows (speed, CPU time)
/// - 4-9: [`Consume::tidelog`] for batches
/// - 10-15: [`Consume::tidelog`] for records
const COLUMNS: [Column; 12] = [
    ("gRPC stream", |round| round[0]),
    ("gRPC stream, default windows", |round| round[2]),
    ("Tidelog, batches", |round| round[4]),
    ("Tidelog, records", |round| round[10]),
    ("batches / faster stream", |round| round[4] / round[0].max(round[2])),
    ("records / faster stream", |round| round[10] / round[0].max(round[2])),
    ("million records/s", |round| round[11]),
    ("MB/s of values", |round| round[12]),
    ("KiB a batch", |round| round[15]),
    ("broker CPU s/GB", |round| round[13]),
    ("client CPU s/GB", |round| round[14]),
    ("gRPC server CPU s/GB", |round| round[1]),
];

pub(crate) fn measure(tidelog: &Tidelog, scale: &Scale) -> Outcome<Section> {
    let (mut rows, mut targets) = (Vec::new(), Vec::new());
    for shape in Shape::all() {
        let consume = Consume::new(tidelog, scale, shape)?;
        let row = consume.run()?.row(shape.to_string(), &COLUMNS);
        let target =
            |name: &str, bound, column: usize| Target::new(format!("{shape}, {name}"), bound, row.cells[column].median);
        targets.extend([
            target("batches to the faster gRPC stream", Bound::AtLeast(SHARE_WANTED), 4),
            target("records to the faster gRPC stream", Bound::AtLeast(SHARE_WANTED), 5),
            target("broker CPU s/GB", Bound::AtMost(CPU_SECONDS_WANTED), 9),
        ]);
        rows.push(row);
        tidelog.delete_topic(&consume.topic)?;
        consume.server.stop()?;
    }
    Ok(Section::new("Catch-up consume, GB/s of record batches", 4, &COLUMNS, rows, targets))
}

/// The setup of one consume benchmark, which yields one row of the result table.
struct Consume<'a> {
    tidelog: &'a Tidelog,
    scale: &'a Scale,
    shape: Shape,
    topic: String,
    filled: Filled,
    /// Number of times that one measurement reads the whole topic.
    passes: u64,
    server: BareServer,
}

impl<'a> Consume<'a> {
    fn new(tidelog: &'a Tidelog, scale: &'a Scale, shape: Shape) -> Outcome<Self> {
        let values = Values::new(shape.record_bytes, scale.text_bytes);
        let (topic, filled) = fill(tidelog, shape, &values, scale)?;
        let batch_bytes = filled.mean_batch_bytes()?;
        let size = MessageSize { batch_bytes, batches_per_message: (READ_BYTES / batch_bytes).max(1) };
        let server = BareServer::start(&tidelog.runtime, size, None)?;
        let passes = scale.moved_bytes_min.div_ceil(filled.batch_bytes);
        Ok(Self { tidelog, scale, shape, topic, filled, passes, server })
    }

    fn run(&self) -> Outcome<Rounds> {
        Rounds::run(
            self.scale.rounds,
            &mut [
                &mut || self.stream(Windows::ClientCrate),
                &mut || self.stream(Windows::Http2),
                &mut || self.tidelog(Reading::Batches),
                &mut || self.tidelog(Reading::Records),
            ],
        )
    }

    fn stream(&self, windows: Windows) -> Outcome<Vec<f64>> {
        let bytes = self.passes * self.filled.batch_bytes;
        let before = self.server.cpu_seconds()?;
        let (bytes, time) = self.server.fetch(&self.tidelog.runtime, bytes, windows)?;
        let gigabytes = bytes as f64 / GB;
        Ok(vec![gigabytes / time.as_secs_f64(), (self.server.cpu_seconds()? - before) / gigabytes])
    }

    /// Measures consuming from Tidelog. Returns six values: GB/s, million records/s, MB/s of record values, the
    /// broker's CPU seconds per GB, the client's CPU seconds per GB, and KiB per batch.
    fn tidelog(&self, reading: Reading) -> Outcome<Vec<f64>> {
        let mut turn = Consumed::default();
        for _ in 0..self.passes {
            let consumed = self.tidelog.consume(&self.topic, self.shape.partitions, reading)?;
            expect_records(self.filled.records, consumed.records)?;
            turn.add(consumed);
        }
        let expected = self.passes * self.filled.records * self.shape.record_bytes as u64;
        if matches!(reading, Reading::Records) && turn.value_bytes != expected {
            return Err(format!("values of {expected} bytes were sent, of {} received", turn.value_bytes).into());
        }
        let (seconds, gigabytes) = (turn.time.as_secs_f64(), (self.passes * self.filled.batch_bytes) as f64 / GB);
        let [millions, megabytes] = [turn.records, turn.value_bytes].map(|count| count as f64 / 1e6 / seconds);
        let [broker, client] = turn.cpu.map(|cpu| cpu / gigabytes);
        let batch_kib = self.filled.batch_bytes as f64 / self.filled.batches as f64 / 1024.0;
        Ok(vec![gigabytes / seconds, millions, megabytes, broker, client, batch_kib])
    }
}
