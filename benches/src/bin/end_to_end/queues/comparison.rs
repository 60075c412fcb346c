//! Compares Tidelog's queues with the queues of other systems. Every system syncs records and acks to disk.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Stdio};

use tempfile::TempDir;
use tidelog_benches::raw::settle;
use tidelog_benches::report::{Bound, Report, Row, Section, Target};
use tidelog_benches::rounds::Rounds;
use tidelog_benches::{Outcome, interrupt};
use tidelog_testkit::Process;

use super::loads;
use super::workers::Workers;
use crate::peers::{self, Peer};
use crate::scale::Scale;

/// The name of each value that is measured for a system, and Tidelog's target for that value, if any.
const FIGURES: [(&str, Option<Bound>); 6] = [
    ("durable acks/s", Some(Bound::AtLeast(100_000.0))),
    ("client CPU meanwhile, % of a core", None),
    ("one ack, p50, ms", Some(Bound::AtMost(0.7))),
    ("one ack, p99, ms", None),
    ("produce to handler at 2,000/s, p50, ms", Some(Bound::AtMost(0.9))),
    ("produce to handler at 2,000/s, p99, ms", Some(Bound::AtMost(3.0))),
];

/// Indexes into `FIGURES` of the values for which Tidelog also has a target relative to each compared system.
const ACKS: usize = 0;
const TO_HANDLER: [usize; 2] = [4, 5];

/// The server and the load generator of a compared system. Both keep running through all rounds, so that runtimes such
/// as the JVM keep their JIT-compiled code.
struct RunningPeer {
    peer: Peer,
    driver: Child,
    /// The server process; `None` only after `drop` has taken it.
    server: Option<Process>,
    dir: TempDir,
}

/// Measures Tidelog and the selected peers that are installed.
pub(crate) fn measure(dir: &Path, scale: &Scale, selected: &[String], report: &mut Report) -> Outcome<()> {
    let mut running = Vec::new();
    for peer in peers::installed(dir, "queue", selected, report)? {
        let mut peer = RunningPeer::start(peer, dir)?;
        let warm_ups = if scale.warms_up_peers { peer.peer.texts["queue_warm_ups"].parse()? } else { 0 };
        for _ in 0..warm_ups {
            peer.turn(scale)?;
        }
        running.push(peer);
    }
    let mut peer_turns = || Ok(running.iter_mut().map(|peer| peer.turn(scale)).collect::<Outcome<Vec<_>>>()?.concat());
    let rounds = Rounds::run(scale.rounds, &mut [&mut || own_turn(dir, scale), &mut peer_turns])?;
    report.add(table(&rounds, &running)?);
    Ok(())
}

fn own_turn(dir: &Path, scale: &Scale) -> Outcome<Vec<f64>> {
    peers::warm_memory(dir, scale.moved_bytes_min)?;
    loads::with_broker(dir, |tidelog| {
        let backlog = loads::backlog(&tidelog.client, 1, scale, |queue| Workers::start(tidelog.address(), queue));
        let backlog = tidelog.runtime.block_on(backlog)?;
        let single_acks = tidelog.runtime.block_on(loads::single_acks(&tidelog.client, scale))?;
        Ok([backlog, single_acks, loads::fixed_rate(tidelog, scale)?].concat())
    })
}

impl RunningPeer {
    fn start(mut peer: Peer, parent: &Path) -> Outcome<Self> {
        let dir = tempfile::tempdir_in(parent)?;
        let server = Some(peer.start_server(dir.path(), "synced")?);
        let driver = peer.command("queue", dir.path())?.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        Ok(Self { peer, driver, server, dir })
    }

    fn turn(&mut self, scale: &Scale) -> Outcome<Vec<f64>> {
        peers::warm_memory(self.dir.path(), scale.moved_bytes_min)?;
        settle(self.dir.path())?;
        let failed = format!("the queue driver of {} failed; benches/peers builds it", self.peer.name);
        let (input, output) = self.driver.stdin.as_mut().zip(self.driver.stdout.as_mut()).ok_or(&*failed)?;
        let mut line = String::new();
        let answered =
            writeln!(input, "{}", scale.queue_seconds).and_then(|()| BufReader::new(output).read_line(&mut line));
        interrupt::check()?;
        let figures: Vec<f64> = line.split_whitespace().map_while(|figure| figure.parse().ok()).collect();
        if answered.is_ok() && figures.len() == FIGURES.len() { Ok(figures) } else { Err(failed.into()) }
    }
}

impl Drop for RunningPeer {
    fn drop(&mut self) {
        // Errors are ignored, because `drop` cannot return them. The server is killed rather than stopped, because only
        // `kill` also ends its child processes.
        let _ = self.driver.kill().and_then(|()| self.driver.wait());
        self.server = None;
    }
}

/// Returns a table with a column for each system. Each round in `rounds` lists Tidelog's values first, followed by each
/// peer's values.
fn table(rounds: &Rounds, running: &[RunningPeer]) -> Outcome<Section> {
    let columns: Vec<&str> = ["Tidelog"].into_iter().chain(running.iter().map(|running| running.peer.name)).collect();
    let (mut rows, mut targets) = (Vec::new(), Vec::new());
    for (figure, (name, bound)) in FIGURES.into_iter().enumerate() {
        let index = |column: usize| column * FIGURES.len() + figure;
        let cells: Vec<_> = (0..columns.len()).map(|column| rounds.spread(|round| round[index(column)])).collect();
        targets.extend(bound.map(|bound| Target::new(name, bound, cells[0].median)));
        rows.push(Row { name: name.to_owned(), cells });
        for (column, RunningPeer { peer, .. }) in (1..).zip(running) {
            let bound = match figure {
                ACKS => Bound::AtLeast(peer.texts["queue_wanted"].parse()?),
                _ if TO_HANDLER.contains(&figure) => Bound::Below(1.0),
                _ => continue,
            };
            let ratio = rounds.spread(|round| round[figure] / round[index(column)]).median;
            targets.push(Target::new(format!("{name}, to {}", peer.name), bound, ratio));
        }
    }
    let title = "Queues, synced: 8 workers, prefetch 100, 100 B, 1 partition (RabbitMQ does not confirm acks)";
    Ok(Section { title, columns, charted: 0, rows, targets })
}
