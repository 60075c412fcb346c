//! `tidelog queue`, and the queues in the console.

pub(crate) mod amqp;
mod console;
mod counts;
mod dead_letters;
mod definitions;
mod expiry;
mod tasks;
mod topics;
pub(crate) mod workers;

use serde_json::Value;
use tidelog_testkit::poll;

use crate::broker::Broker;

impl Broker {
    /// Starts a broker with the queue `emails` on the topic `orders`, which has one partition.
    fn with_queue(configs: &str, flags: &str) -> Self {
        let broker = Self::with(configs);
        broker.done("topic create orders -p 1");
        broker.done(&format!("queue create emails --topic orders {flags}"));
        broker
    }

    /// Runs a command, and returns `field` from each JSON object in its output whose `type` is `kind`.
    #[track_caller]
    fn column(&self, line: &str, kind: &str, field: &str) -> Vec<Value> {
        self.json(line, kind).iter().map(|object| object[field].clone()).collect()
    }

    /// Returns the status of a task.
    #[track_caller]
    fn task(&self, id: &str) -> Value {
        self.json(&format!("queue status {id}"), "task").remove(0)
    }

    /// Creates a dead letter in the queue `emails` for each `KEY:VALUE` line. Its failure reason includes VALUE.
    fn add_dead_letters(&self, lines: &str) {
        let listed = || self.json("queue dlq emails", "dead_letter").len();
        let (before, count) = (listed(), lines.lines().count());
        self.produce("orders -f %k:%v -H region:eu", lines);
        let run = self.run(&format!("queue consume emails -n {count} --exec 'cat >&2; exit 65'"));
        assert_eq!(run.code, 0, "{run:?}");
        poll("the dead letters are written", || (listed() == before + count).then_some(()));
    }

    /// Consumes some records of a queue, and returns their sorted values.
    #[track_caller]
    fn take(&self, queue: &str, count: usize) -> Vec<String> {
        let text = self.done(&format!("queue consume {queue} -n {count} --idle-timeout 30"));
        let mut values: Vec<String> = text.lines().map(str::to_owned).collect();
        values.sort();
        values
    }
}
