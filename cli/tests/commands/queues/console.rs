//! The console's queue pages, tested over HTTP.

use crate::broker::Broker;
use crate::http::{get, post, text};

/// Every form whose path starts with `/queues`.
const FORMS: [&str; 13] = [
    "",
    "/emails/configs",
    "/emails/pause",
    "/emails/resume",
    "/emails/deletion",
    "/emails/offsets",
    "/emails/tasks",
    "/emails/tasks/0/0/cancel",
    "/emails/dlq/redrive",
    "/emails/dlq/drop",
    "/emails/dlq/0/0/redrive",
    "/emails/dlq/0/0/drop",
    "/emails/dlq/0/0/edit",
];

/// Fetches a page. Checks that it contains `expected`, and that HTML inside records is escaped.
#[track_caller]
fn page(broker: &Broker, path: &str, expected: &str) -> String {
    let (status, page) = get(&broker.http_address, path, "localhost");
    assert!(status == 200 && text(&page).contains(expected) && !page.contains("<img"), "{path}: {status} {page}");
    page
}

/// Submits a form that must succeed, and checks that the page it redirects to contains `expected`.
#[track_caller]
fn send(broker: &Broker, path: &str, fields: &str, expected: &str) {
    let (status, answer) = post(&broker.http_address, path, &broker.http_address, fields);
    assert_eq!(status, 303, "{path}: {}", text(&answer));
    let location = answer.lines().find_map(|line| line.strip_prefix("location: ")).unwrap();
    page(broker, location.split('#').next().unwrap(), expected);
}

#[track_caller]
fn refuses(broker: &Broker, path: &str, fields: &str, expected: &str) {
    let (status, answer) = post(&broker.http_address, path, &broker.http_address, fields);
    assert!(status == 400 && text(&answer).contains(expected), "{path}: {status} {}", text(&answer));
}

#[test]
fn a_read_only_console_shows_queues_as_text_and_changes_nothing() {
    let broker = Broker::with_queue("", "--backoff 1h --order key --filter 'key != \"<img>\"'");
    broker.add_dead_letters("<img a>:<img b>\n");
    broker.done("queue submit emails -v later --delay 1h");
    broker.produce("orders -k u7", "<img c>\n".repeat(60));
    assert_eq!(broker.run("queue consume emails -n 1 --exec 'cat >&2; exit 1'").code, 0);
    for (path, expected) in [
        ("", "emails"),
        ("?name=other", "No queue has this in its name"),
        ("/emails", "Failing keys"),
        ("/emails", "The delayed records that are due next"),
        ("/emails?state=blocked&next=0:53", "emails/0/61"),
        ("/emails?filter=nothing&member=%22%3E%3Cimg", "There are none."),
        ("/emails?to=start", "This console is read-only"),
        ("/emails?to=%3Cimg", "is not an offset"),
        ("/emails/tasks?id=emails/0/2", "exit code 1: &lt;img c&gt;"),
        ("/emails/dlq", "exit code 65: &lt;img b&gt;"),
        ("/emails/dlq?filter=EXIT+code+65", "exit code 65: &lt;img b&gt;"),
        ("/emails/dlq?dry_run=redrive", "1 dead letter would be redriven"),
        ("/emails/dlq?dry_run=drop&filter=other", "0 dead letters would be dropped"),
        ("/emails/dlq/0/0", "region: eu"),
    ] {
        assert!(!page(&broker, &format!("/queues{path}"), expected).contains("method=\"post\""), "{path}");
    }
    for path in ["/", "/topics/orders/consumers"] {
        let shown = page(&broker, path, "Dead letters");
        assert!(shown.contains("<a href=\"/queues/emails/dlq\"><data value=\"1\">"), "{path}: {shown}");
    }
    page(&broker, "/", "Brokers up1 of 1");
    assert_eq!(broker.column("top -n 1 -i 1", "queue", "dead_letter_count"), [1]);
    assert!(page(&broker, "/queues/emails?state=blocked", "emails/0/52").contains("next=0:53"));
    for path in
        ["missing", "emails/tasks/0/999", "emails/tasks/9/0", "emails/dlq/0/7", "emails/dlq/0/x", "emails.dlq/dlq"]
    {
        assert_eq!(get(&broker.http_address, &format!("/queues/{path}"), "localhost").0, 404, "{path}");
    }
    for form in FORMS {
        refuses(&broker, &format!("/queues{form}"), "", "console_changes");
    }
}

#[test]
fn the_console_manages_queues_and_tasks() {
    let broker = Broker::with("console_changes=true");
    broker.done("topic create orders -p 1");
    broker.done("produce orders -v old");
    send(&broker, "/queues", "name=emails&topic=orders&configs=attempts_max%3D9", "It skips 1 existing record");
    refuses(&broker, "/queues", "name=emails&topic=orders", "queue emails exists");
    for form in FORMS {
        let (status, answer) = post(&broker.http_address, &format!("/queues{form}"), "other.example", "");
        assert!(status == 400 && answer.contains("another origin"), "{form}: {answer}");
    }
    send(&broker, "/queues/emails/configs", "key=lock_ms&value=2m", "lock_ms2 minutes");
    send(&broker, "/queues/emails/pause", "", "The queue is paused");
    send(&broker, "/queues/emails/resume", "", "The queue is resumed");
    assert!(page(&broker, "/queues/emails?to=start", "Seek to these").contains("name=\"0\" value=\"0\""));
    send(&broker, "/queues/emails/offsets", "0=0", "The queue is moved");
    assert_eq!(broker.take("emails", 1), ["old"]);

    refuses(&broker, "/queues/emails/tasks", "value=a&at=18:00", "add the date and the time zone");
    send(&broker, "/queues/emails/tasks", "value=a&delay=1h", "Due at");
    send(&broker, "/queues/emails/tasks/0/1/cancel", "", "The task is cancelled");
    assert_eq!(broker.task("emails/0/1")["state"], "cancelled");
    refuses(&broker, "/queues/emails/tasks/0/0/cancel", "", "already ended");
    refuses(&broker, "/queues/emails/deletion", "confirmation=orders", "type the name of the queue");
    send(&broker, "/queues/emails/deletion", "confirmation=emails", "There are none");
}

#[test]
fn the_console_changes_only_the_dead_letters_of_its_dry_run() {
    let broker = Broker::with_queue("console_changes=true", "");
    broker.add_dead_letters("a:</textarea><img>\nb:429\nc:500\nd:500\ne:500\n");
    let keys = || broker.done("queue dlq emails -f %k");
    let dry_run = page(&broker, "/queues/emails/dlq?dry_run=redrive&filter=429", "Redrive 1 dead letter");
    assert!(dry_run.contains("name=\"ends\" value=\"5\""), "{dry_run}");
    broker.add_dead_letters("f:429\n");

    let redrive = "dry_run=redrive&filter=429&ends=5";
    refuses(&broker, "/queues/emails/dlq/redrive", &format!("{redrive}&rate=1/h"), "raise the rate");
    refuses(&broker, "/queues/emails/dlq/drop", "dry_run=drop&ends=5", "type the name of the queue");
    refuses(&broker, "/queues/emails/dlq/drop", "confirmation=emails", "repeat the dry run");
    assert_eq!(keys(), "abcdef");
    send(&broker, "/queues/emails/dlq/redrive", &format!("{redrive}&rate=50"), "1 dead letter is redriven");
    page(&broker, "/queues/emails/dlq/0/0", "Redrive as edited");
    send(&broker, "/queues/emails/dlq/0/0/edit", "key=a&value=fixed", "emails/0/6");
    send(&broker, "/queues/emails/dlq/0/2/redrive", "", "1 dead letter is redriven");
    send(&broker, "/queues/emails/dlq/drop", "ends=5&confirmation=emails", "2 dead letters are dropped");
    assert_eq!(keys(), "f");
    assert_eq!(broker.take("emails", 3), ["429", "500", "fixed"]);
}

#[test]
fn a_drop_takes_exactly_the_dead_letters_that_a_search_of_decoded_text_lists() {
    let broker = Broker::with_queue("console_changes=true", "");
    let values = ["Müller", "other", "Müller", r"M\u00fcller", "other", "MÜLLER", "other", r"M\u00fcller"];
    broker
        .add_dead_letters(&('a'..).zip(values).map(|(key, name)| format!("{key}:[\"{name}\"]\n")).collect::<String>());
    // Every dead letter has the name of its queue in a header that the page does not show.
    page(&broker, "/queues/emails/dlq?dry_run=drop&filter=emails", "0 dead letters would be dropped");
    let listed = page(&broker, "/queues/emails/dlq?dry_run=drop&filter=m%C3%BCller", "5 dead letters would be");
    assert_eq!(listed.matches("data-label=\"Value\"").count(), 5);
    let fields = "filter=m%C3%BCller&ends=7&confirmation=emails";
    send(&broker, "/queues/emails/dlq/drop", fields, "4 dead letters are dropped");
    assert_eq!(broker.done("queue dlq emails -f %k"), "begh");
}
