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
