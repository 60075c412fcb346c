//! Runs a load generator of `benches/queue-driver` that answers each request with one line.

use std::fmt::Display;
use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;

use tidelog_benches::{Outcome, interrupt};
use tidelog_testkit::{Lines, Process};

use super::figures::Pass;
use crate::peers::Peer;

/// One JVM loads all systems, so a client is equally warm for a peer and for Tidelog.
pub(super) struct Driver {
    process: Process,
    answers: Lines,
}

impl Driver {
    /// Returns whether `benches/peers` has built the Java class `class`.
    pub(super) fn is_installed(class: &str, peer: &Peer, dir: &Path) -> Outcome<bool> {
        let script = format!(r#"test -f "$PEERS/queue-driver/{class}.class""#);
        Ok(peer.shell(&script, dir)?.status()?.success())
    }

    /// Starts the Java class `class` in the environment of `peer`.
    pub(super) fn start(class: &str, peer: &Peer, dir: &Path) -> Outcome<Self> {
        // As in `tidelog bench`, the kernel must not delay the sender's wake-ups, which would count as latency.
        let script = format!(
            r#"echo 1 > /proc/self/timerslack_ns
            exec java -XX:+UseSerialGC -Xms1g -Xmx1g -XX:+AlwaysPreTouch \
                -cp "$PEERS/queue-driver:$PEERS/queue-driver/*" {class}"#
        );
        let mut command = peer.shell(&script, dir)?;
        let mut process = Process(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
        Ok(Self { answers: process.lines(), process })
    }

    /// Runs a load, and returns its figures.
    pub(super) fn run(&mut self, arguments: impl Display) -> Outcome<Pass> {
        let answer = self.ask(&format!("run {arguments}"))?;
        let numbers: Vec<f64> = answer.split(' ').map_while(|number| number.parse().ok()).collect();
        let [records, records_per_second, median, tail] = numbers[..] else {
            return Err(format!("the driver printed {answer}").into());
        };
        Ok(Pass { records, records_per_second, latency_ms: [median, tail] })
    }

    /// Sends a request, and returns the answer.
    pub(super) fn ask(&mut self, request: &str) -> Outcome<String> {
        let sent = self.process.0.stdin.as_mut().and_then(|input| writeln!(input, "{request}").ok());
        let answer = sent.and_then(|()| self.answers.next());
        interrupt::check()?;
        answer.ok_or_else(|| format!("the driver failed at `{request}`; benches/peers builds it").into())
    }
}
