//! `tidelog queue dlq`.

use crate::broker::Broker;
use crate::shell::Run;

#[test]
fn dead_letters_are_listed_redriven_and_dropped_by_selection() {
    let broker = Broker::with_queue("", "");
    broker.add_dead_letters("a:429\nb:\x1b[2J\nc:429\nd:500\ne:500\n");
    let keys = || broker.done("queue dlq emails list -f %k");
    assert_eq!(broker.column("queue list", "queue", "dead_letter_count"), [5]);
    for line in ["dlq emails", "dlq emails show orders/0@1", "records emails --state dead", "status emails/0/1"] {
        let text = broker.done(&format!("queue {line}"));
        assert!(text.contains("exit code 65: \\u{1b}[2J") && !text.contains('\x1b'), "{line}: {text}");
    }
    for name in ["orders/0@2", "emails.dlq/0@2", "emails/0/2"] {
        assert_eq!(broker.column(&format!("queue dlq emails show {name}"), "dead_letter", "key"), ["c"]);
    }

    let redrive = "queue dlq emails redrive --filter 'header.tidelog-dlq-reason ~ \"429\"' --rate 100";
    assert_eq!(broker.column(&format!("{redrive} --dry-run"), "dead_letter", "key"), ["a", "c"]);
    assert_eq!(broker.column("queue dlq emails drop --all --dry-run", "dropped", "selected"), [5]);
    broker.refuses("queue dlq emails drop orders/0@1 orders/0@9", "has no dead letter orders/0@9");
    assert_eq!(keys(), "abcde");
    assert_eq!(broker.column(redrive, "redriven", "changed"), [2]);
    assert_eq!(broker.take("emails", 2), ["429", "429"]);
    assert_eq!(broker.done("consume orders -o start:end -f %k"), "abcde", "other consumers see no duplicate");
    broker.done("queue dlq emails drop orders/0@1");
    assert_eq!(keys(), "de");

    broker.done("topic delete-records orders/0 --before end");
    let copied = broker.run("queue dlq emails redrive -n 1");
    assert!(copied.code == 0 && copied.stderr.contains("consumer groups read too"), "{copied:?}");
    assert_eq!(broker.take("emails", 1), ["500"]);
    assert_eq!(keys(), "e");
}

#[test]
fn an_edited_dead_letter_is_delivered_by_its_queue_only() {
    let broker = Broker::with_queue("", "");
    broker.add_dead_letters("a:one\nb:two\n");
    broker.done("queue create audit --topic orders");
    let edit = |editor: &str| Run::of(broker.command("queue dlq emails edit orders/0@0").env("VISUAL", editor));
    edit("false").is_refused("the editor \"false\" failed");
    edit("true").is_refused("the value is unchanged");
    assert_eq!(edit("echo fixed >").code, 0);
    assert_eq!(broker.run("queue dlq emails edit orders/0@1 -k z -H tier:gold --remove-header region").code, 0);
    let format = "%k:%v:%h{region}:%h{tier}:%h{tidelog-dlq-cause},";
    assert_eq!(broker.done(&format!("queue records emails -f {format}")), "a:fixed:eu::,z:two::gold:,");
    assert_eq!(broker.done("queue records audit -f %k") + &broker.done("queue dlq emails -f %k"), "");
}

/// Regression: the queue's own headers took a record past `headers_max`, so its dead letter had no content.
#[test]
fn a_dead_letter_keeps_a_record_with_as_many_headers_as_its_topic_allows() {
    let broker = Broker::with_queue("", "");
    let reject = |headers: usize| {
        let flags: Vec<String> = (1..=headers).map(|number| format!("-H h{number}=v")).collect();
        broker.done(&format!("produce orders --value {headers} {}", flags.join(" ")));
        assert_eq!(broker.run("queue consume emails -n 1 --exec 'exit 65'").code, 0);
    };
    broker.done("topic alter orders -c headers_max=500");
    reject(500);
    assert_eq!(broker.done("consume emails.dlq -o 0 -n 1 -f %v:%h{h500}"), "500:v");
    // Earlier releases have created their dead-letter topics with the default.
    broker.done("topic alter emails.dlq -c headers_max=64");
    reject(64);
    assert_eq!(broker.done("consume emails.dlq -o 1 -n 1 -f %v:%h{h64}"), "64:v");
}

#[test]
fn a_default_size_limit_does_not_apply_to_dead_letters() {
    let broker = Broker::with_queue("", "");
    assert_eq!(broker.run("cluster config set retention_bytes=2048").code, 0);
    let limit = |topic: &str| {
        let configs = broker.json(&format!("topic describe {topic}"), "config");
        configs.into_iter().find(|config| config["key"] == "retention_bytes").unwrap()["value"].clone()
    };
    assert_eq!([limit("orders"), limit("emails.dlq")], ["2048", "none"]);
}

/// Writes the dead letter that an earlier record at `orders/0@0` leaves, if a forced recovery loses that record.
fn add_letter_of_lost_record(broker: &Broker, flags: &str) {
    let topic_id = broker.done("consume emails.dlq -o 0 -n 1 -f %h{tidelog-dlq-topic-id}");
    let source = format!("-H tidelog-dlq-source=orders/0@0 -H tidelog-dlq-topic-id={topic_id}");
    broker.done(&format!("produce emails.dlq -H tidelog-dlq-queue=emails {source} {flags}"));
}

/// Regression: the ID selected both dead letters, so `drop` also discarded the one that `show` did not show.
#[test]
fn an_id_of_two_different_records_drops_neither() {
    let broker = Broker::with_queue("", "");
    broker.add_dead_letters("a:new\n");
    add_letter_of_lost_record(&broker, "--value lost");
    broker.refuses("queue dlq emails drop orders/0@0", "by its position: emails.dlq/0@0, emails.dlq/0@1");
    broker.done("queue dlq emails drop emails.dlq/0@1");
    add_letter_of_lost_record(&broker, "--value - -H tidelog-dlq-incomplete=too_large");
    broker.refuses("queue dlq emails drop orders/0@0", "by its position: emails.dlq/0@0, emails.dlq/0@2");
    broker.done("queue dlq emails drop emails.dlq/0@2");
    assert_eq!(broker.done("queue dlq emails -f %v"), "new");
}

/// Regression: a dead letter without content was taken for that of any record with its offset.
#[test]
fn an_incomplete_dead_letter_redrives_only_its_own_original() {
    let broker = Broker::with_queue("", "");
    let value = "x".repeat(8000);
    broker.done("topic alter emails.dlq -c batch_bytes_max=4096");
    broker.done(&format!("produce orders --value {value}"));
    assert_eq!(broker.run("queue consume emails -n 1 --exec 'exit 65'").code, 0);
    assert_eq!(broker.done("consume emails.dlq -o 0 -n 1 -f %h{tidelog-dlq-incomplete}"), "too_large");
    add_letter_of_lost_record(&broker, "--value - -H tidelog-dlq-incomplete=too_large -H tidelog-dlq-timestamp=1");
    add_letter_of_lost_record(&broker, "--value - -H tidelog-dlq-incomplete=deleted");

    for position in ["emails.dlq/0@1", "emails.dlq/0@2"] {
        let refused = broker.run(&format!("queue dlq emails redrive {position}"));
        assert!(refused.code == 1 && refused.stderr.contains("not redriven"), "{refused:?}");
    }
    assert_eq!(broker.task("emails/0/0")["state"], "dead");
    broker.done("queue dlq emails redrive emails.dlq/0@0");
    assert_eq!(broker.take("emails", 1), [value]);
}

#[test]
fn a_filter_changes_no_record_that_it_cannot_read() {
    let broker = Broker::with_queue("", "");
    broker.add_dead_letters("a:text\nb:{\"n\":2}\n");
    for command in ["dlq emails drop", "dlq emails redrive", "replay emails --from start"] {
        broker.refuses(&format!("queue {command} --filter 'value.n != 1'"), "its value is not JSON");
    }
    assert_eq!(broker.run("queue dlq emails drop --filter 'value.n && value.n != 1'").code, 0);
    assert_eq!(broker.done("queue dlq emails list -f %k"), "a");
}

/// A topic could outgrow its dead-letter topic without a warning.
#[test]
fn raising_the_batch_size_of_a_topic_names_its_smaller_dead_letter_topic() {
    let broker = Broker::with_queue("", "");
    // Only a dead-letter topic with a limit of its own does not follow.
    broker.done("topic alter emails.dlq -c batch_bytes_max=2000000");
    let raise = "topic alter orders -c batch_bytes_max=17760256";
    assert!(broker.run(raise).stderr.contains("raise batch_bytes_max of topic emails.dlq"));
    broker.done("topic alter emails.dlq -c batch_bytes_max=17760256");
    assert_eq!(broker.run(raise).stderr, "");
}
