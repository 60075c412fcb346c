//! Tasks, and the commands that process them.

use rustix::process::Signal;
use tidelog_testkit::poll;

use crate::broker::Broker;

#[test]
fn the_exit_code_of_a_command_settles_its_record() {
    let broker = Broker::with_queue("", "--backoff 1h");
    for (script, outcome, state, attempts) in [
        ("echo not JSON", "accepted", "done", 0),
        ("echo first >&2; echo busy >&2; exit 75", "failed", "backoff", 1),
        ("kill -9 $$", "failed", "backoff", 1),
        ("exit 65", "rejected", "dead", 1),
        ("exit 69", "released", "available", 0),
    ] {
        let id = broker.done(&format!("queue submit emails -v '{script}'"));
        let run = broker.run("queue consume emails --exec sh -n 1 --output json");
        assert!(run.code == 0 && run.objects()[0]["outcome"] == outcome, "{script}: {run:?}");
        let task = broker.task(&id);
        assert!(task["state"] == state && task["attempts"] == attempts, "{script}: {task}");
    }
    assert_eq!(broker.column("queue records emails --state backoff", "record", "reason")[0], "exit code 75: busy");
    broker.refuses("queue status emails/0/3 --wait", "task emails/0/3 is dead");

    // A mistyped `--exec` command must be refused. Otherwise it would use up every record's delivery attempts.
    broker.refuses("queue consume emails --exec ./missing.sh", "cannot run the command of --exec");
    assert_eq!(broker.task("emails/0/4")["attempts"], 0);
}

#[test]
fn the_output_of_a_command_is_the_result_of_its_task() {
    let broker = Broker::with_queue("", "--priority");
    let mut worker =
        broker.spawn("queue consume emails --result -j 2 --exec 'printf $TIDELOG_TASK:$TIDELOG_KEY:; cat'");
    assert_eq!(broker.done("queue submit emails -k u7 -v hello --wait"), "emails/0/0:u7:hello");
    assert_eq!(broker.task("emails/0/0")["result"], "emails/0/0:u7:hello");
    // The command's input and output both exceed a pipe's buffer, which must not cause a deadlock.
    broker.run_with_input("queue submit emails --wait", vec![b'x'; 300_000]).is_refused("its result exceeds 65536");
    let first = broker.done("queue submit emails -v first --message-id m --wait");
    assert_eq!(broker.done("queue submit emails -v second --message-id m --wait"), first);

    broker.refuses("queue submit emails -v a --delay 1h --ttl 1s --priority 7 --wait --timeout 50ms", "timed out");
    let format = "%h{tidelog-deliver-at},%h{tidelog-expires-at},%h{tidelog-priority}";
    let headers = broker.done(&format!("queue records emails --state delayed -f {format}"));
    let headers: Vec<i64> = headers.split(',').map(|number| number.parse().unwrap()).collect();
    assert_eq!((headers[1] - headers[0], headers[2]), (1000, 7));
    assert_eq!(broker.column("queue cancel emails/0/4", "task", "state"), ["cancelled"]);
    assert_eq!(broker.run("queue cancel emails/0/0").code, 1);
    worker.signal(Signal::TERM);
    assert_eq!(worker.wait(), 0);
}

#[test]
fn a_cancellation_stops_a_command_and_a_signal_lets_it_finish() {
    let broker = Broker::with_queue("", "");
    let mut worker = broker.spawn("queue consume emails --exec sh --client-id mailer");
    let mut lines = worker.lines();
    let id = broker.done("queue submit emails -v 'echo started; sleep 100; echo survived'");
    assert_eq!(lines.next().unwrap(), "started");
    assert_eq!(broker.column("queue records emails --member mailer", "record", "task"), [id.trim()]);
    assert!(broker.json("queue records emails --member other", "record").is_empty());
    broker.done(&format!("queue cancel {id}"));
    broker.refuses(&format!("queue status {id} --wait --timeout 30"), "is cancelled");

    let script = format!("echo next; timeout 60 sh -c \"until [ -e {} ]; do sleep 0.02; done\"", broker.path("go"));
    let id = broker.done(&format!("queue submit emails -v '{script}'"));
    assert_eq!(lines.next().unwrap(), "next");
    worker.signal(Signal::INT);
    assert_eq!(broker.task(&id)["state"], "acquired");
    broker.file("go", "");
    assert_eq!((worker.wait(), lines.next()), (0, None));
    assert_eq!(broker.task(&id)["state"], "done");

    let mut worker = broker.spawn("queue consume emails --exec sh");
    let mut lines = worker.lines();
    broker.done("queue submit emails -v 'echo started; sleep 100; echo survived'");
    assert_eq!(lines.next().unwrap(), "started");
    poll("a second signal ends the worker", || {
        worker.signal(Signal::INT);
        worker.0.try_wait().unwrap()
    });
    assert_eq!(lines.next(), None);
}

#[test]
fn cancelling_a_duplicate_cancels_its_original_even_if_neither_is_read() {
    let broker = Broker::with_queue("", "-c unsettled_max=10");
    let submit = |id: &str| broker.done(&format!("queue submit emails -v pay --message-id {id} --delay 1h"));
    let (first, again, early) = (submit("read"), submit("read"), submit("early"));
    poll("the duplicate is dropped", || broker.done("queue describe emails").contains("deduplicated").then_some(()));
    // The queue stops reading within these records.
    broker.produce("orders", "filler\n".repeat(20));
    let other = submit("other");
    for (original, duplicate) in [(first, again), (early, submit("early")), (submit("unread"), submit("unread"))] {
        assert_eq!(broker.column(&format!("queue cancel {duplicate}"), "task", "changed"), [true], "{duplicate}");
        assert_eq!(broker.task(&original)["state"], "cancelled", "{duplicate}");
    }
    assert_eq!(broker.task(&other)["state"], "delayed");
}

#[test]
fn a_task_that_can_never_run_is_rejected() {
    let broker = Broker::with_queue("", "--priority");
    broker.done("queue create brief --topic orders --ttl 1m");
    for (arguments, message) in [
        ("emails --delay 30d", "16 days too long: the task is kept for only 14 days; raise"),
        ("emails --delay 337h", "the topic's queue_hold_max_ms"),
        ("emails -H tidelog-only-for-queue:brief", "must be the name of the queue"),
        ("brief --delay 1h", "raise the queue's ttl_ms"),
        ("brief -H tidelog-deliver-at:4000000000000 --wait", "the maximum is 3650"),
        ("emails --at 2020-01-01T00:00:00Z --ttl 1h", "would expire"),
        ("emails -H tidelog-deliver-at:1800000000", "must be a time in milliseconds"),
        ("emails -H tidelog-priority:high", "must be a number from 0 to 9"),
    ] {
        broker.refuses(&format!("queue submit {arguments} -v remind"), message);
    }
    let id = broker.done("queue submit emails -v remind --delay 13d");
    assert!(id.trim() == "emails/0/0" && broker.task(&id)["state"] == "delayed");
}
