//! Reads how busy the processors are, and how much CPU time the hypervisor has withheld (steal time).

use std::fs;
use std::io;
use std::thread;
use std::time::{Duration, Instant};

/// Longest wait for the processors to become idle. The wait needs a limit, because other programs may keep them busy
/// indefinitely.
const PATIENCE: Duration = Duration::from_secs(3);

/// Sampling interval. Processors count as idle if they were busy for less than a tenth of it.
const SAMPLE: Duration = Duration::from_millis(100);

/// CPU time of all processors since boot, in ticks.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Ticks {
    busy: u64,
    /// Time during which this virtual machine had work, but the host did not run it.
    stolen: u64,
    all: u64,
}

impl Ticks {
    pub(crate) fn now() -> io::Result<Self> {
        let untold = || io::Error::new(io::ErrorKind::InvalidData, "/proc/stat does not contain CPU times");
        parse(&fs::read_to_string("/proc/stat")?).ok_or_else(untold)
    }

    /// Returns the share of stolen time since `then`, in percent.
    pub(crate) fn stolen_percent_since(self, then: Self) -> f64 {
        100.0 * self.stolen.saturating_sub(then.stolen) as f64 / self.all.saturating_sub(then.all).max(1) as f64
    }
}

/// Waits until the processors are idle, or the timeout has passed.
pub(crate) fn wait_until_processors_rest() -> io::Result<()> {
    let begun_at = Instant::now();
    let mut before = Ticks::now()?;
    while begun_at.elapsed() < PATIENCE {
        thread::park_timeout(SAMPLE);
        let now = Ticks::now()?;
        if (now.busy - before.busy) * 10 < now.all - before.all {
            break;
        }
        before = now;
    }
    Ok(())
}

/// Parses the first line of `/proc/stat`: user, nice, system, idle, iowait, irq, softirq and steal time.
fn parse(stat: &str) -> Option<Ticks> {
    let times = stat.lines().next()?.strip_prefix("cpu ")?.split_ascii_whitespace().take(8);
    let times: Vec<u64> = times.map(str::parse).collect::<Result<_, _>>().ok()?;
    let [user, nice, system, idle, waiting, interrupts, soft, stolen] = times[..] else { return None };
    let busy = user + nice + system + interrupts + soft;
    Some(Ticks { busy, stolen, all: busy + idle + waiting + stolen })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_idle_and_stolen_times_are_separated() {
        let stat = "cpu  1 2 4 1000 2000 8 16 4000 0 0\ncpu0 1 1 1 1 1 1 1 1 0 0\n";
        assert_eq!(parse(stat), Some(Ticks { busy: 31, stolen: 4000, all: 7031 }));
        assert_eq!(parse("cpu 1 2 3"), None);
        assert!(Ticks::now().unwrap().all > 0);
    }

    #[test]
    fn stolen_time_is_a_share_of_the_elapsed_time() {
        let then = Ticks { busy: 10, stolen: 100, all: 1000 };
        let now = Ticks { busy: 20, stolen: 103, all: 1200 };
        assert!((now.stolen_percent_since(then) - 1.5).abs() < 1e-9);
        assert!(then.stolen_percent_since(then).abs() < 1e-9);
    }
}
