//! Routing against a model, the state under compaction, and what is stored.

use std::collections::BTreeSet;

use prost::Message as _;

use super::{Random, for_seeds, hex, table};
use crate::message::Message;
use crate::topology::entry::{Change, Entry, Id, Kind, key_of};
use crate::topology::{Topology, names};
use crate::wire::properties::{Properties, Property};
use crate::wire::table::{Table, Value};

fn applied(records: impl IntoIterator<Item = (u64, Change)>) -> Topology {
    let mut topology = Topology::default();
    for (offset, (id, entry)) in records {
        topology.apply(offset, Some(key_of(id).as_bytes()), entry.map(|it| it.encode_to_vec()).as_deref());
    }
    topology
}

fn exchange(id: Id, kind: &str, arguments: &Table) -> Change {
    let (name, exchange_type, arguments) = (id.to_string(), kind.into(), arguments.bytes().to_vec());
    (id, Some(Entry { name, exchange_type, arguments, ..Kind::Exchange.entry() }))
}

fn queue(id: Id) -> Change {
    (id, Some(Entry { name: id.to_string(), ..Kind::Queue.entry() }))
}

fn binding(source: Id, target: Id, key: &str, arguments: &Table) -> Change {
    let entry = Entry { source, target, key: key.into(), arguments: arguments.bytes().into(), ..Kind::Binding.entry() };
    (entry.binding_id(), Some(entry))
}

fn routed(topology: &Topology, from: Id, key: &str, headers: &Table) -> Vec<Id> {
    let properties = Properties::default().with(Property::Headers, Some(headers.bytes())).encode();
    let mut message = Message { key: key.to_owned().into(), properties, ..Message::default() };
    let mut ids = Vec::from_iter(topology.route(topology.get(from).unwrap(), &mut message).iter().map(|it| it.id));
    ids.sort_unstable();
    ids
}

fn words(key: &str) -> Vec<&str> {
    if key.is_empty() { Vec::new() } else { key.split('.').collect() }
}

fn is_match(pattern: &[&str], key: &[&str]) -> bool {
    match pattern {
        [] => key.is_empty(),
        ["#", rest @ ..] => (0..=key.len()).any(|taken| is_match(rest, &key[taken..])),
        [word, rest @ ..] => key.first().is_some_and(|first| ["*", first].contains(word)) && is_match(rest, &key[1..]),
    }
}

#[test]
fn the_index_finds_the_same_queues_as_a_comparison_with_every_binding() {
    for_seeds(60, |random| {
        let (kind, none) = (random.pick(&["topic", "topic", "topic", "direct", "fanout"]), Table::default());
        let choices = ["a", "a", "b", "ab", "", "*", "#", "#", "a*"];
        let mut key = || Vec::from_iter((0..random.below(6)).map(|_| random.pick(&choices))).join(".");
        let patterns = Vec::from_iter((2..50).map(|id| (id, key())));
        let bound = patterns.iter().flat_map(|(id, pattern)| [queue(*id), binding(1, *id, pattern, &none)]);
        let topology = applied((0..).zip([exchange(1, kind, &none)].into_iter().chain(bound)));
        for key in std::iter::repeat_with(key).take(50) {
            let expected = patterns.iter().filter(|(_, pattern)| match kind {
                "topic" => is_match(&words(pattern), &words(&key)),
                _ => kind == "fanout" || *pattern == key,
            });
            assert_eq!(routed(&topology, 1, &key, &none), Vec::from_iter(expected.map(|it| it.0)), "{kind} {key:?}");
        }
    });
}

#[test]
fn headers_match_by_their_mode() {
    let (a, wrong, x) = (("a", Value(b'I', &[0, 0, 0, 1])), ("b", Value::of_text("2")), ("x-c", Value::TRUE));
    let headers = table(&[("a", Value(b'b', &[1])), ("b", Value(b'b', &[2])), x]);
    for (wanted, modes) in [
        (&[][..], "default all all-with-x"),
        (&[a], "default all any all-with-x any-with-x"),
        (&[("b", Value(b'V', &[]))], "default all any all-with-x any-with-x"),
        (&[("missing", Value(b'V', &[]))], ""),
        (&[a, wrong], "any any-with-x"),
        (&[wrong, x], "any-with-x"),
        (&[a, ("x-missing", Value::TRUE)], "default all any any-with-x"),
    ] {
        let matching = ["default", "all", "any", "all-with-x", "any-with-x"].into_iter().filter(|mode| {
            let all =
                if *mode == "default" { table(wanted) } else { table(wanted).with("x-match", Value::of_text(mode)) };
            let changes = [exchange(1, "headers", &table(&[])), queue(2), binding(1, 2, "ignored", &all)];
            routed(&applied((0..).zip(changes)), 1, "", &headers) == [2]
        });
        assert_eq!(Vec::from_iter(matching).join(" "), modes, "{wanted:?}");
    }
}

#[test]
fn cycles_copies_and_alternate_exchanges_reach_each_queue_once() {
    let (none, alternate) = (Table::default(), table(&[("alternate-exchange", Value::of_text("3"))]));
    let exchanges =
        [exchange(1, "direct", &alternate), exchange(2, "direct", &none), exchange(3, "fanout", &alternate)];
    let bindings = [(1, 2, "a"), (2, 1, "a"), (2, 2, "a"), (1, 7, "a"), (2, 7, "a"), (2, 8, "b"), (3, 9, "")];
    let bindings = bindings.map(|(source, target, key)| binding(source, target, key, &none));
    let topology = applied((0..).zip([&exchanges[..], &[7, 8, 9].map(queue), &bindings].concat()));
    assert_eq!(["a", "b"].map(|key| routed(&topology, 1, key, &none)), [[7], [9]]);
    assert_eq!(routed(&topology, 1, "b", &table(&[("BCC", Value(b'A', b"S\0\0\0\x01a"))])), [7, 8]);
}

#[test]
fn a_delay_is_any_kind_of_number() {
    let arguments = table(&[("x-delayed-type", Value::of_text("fanout"))]);
    let topology = applied([(0, exchange(1, "x-delayed-message", &arguments))]);
    let year_ms = 31_536_000_000_i64;
    for (delay, expected) in [
        (Value(b'd', &600_000.5_f64.to_be_bytes()), 600_000),
        (Value(b'f', &1500.5_f32.to_be_bytes()), 1500),
        (Value(b'D', &[1, 0, 0, 0, 255]), 25),
        (Value::of_text("70.9"), 70),
        (Value(b'l', &year_ms.to_be_bytes()), year_ms),
        (Value(b'd', &f64::INFINITY.to_be_bytes()), 9 * year_ms),
        (Value(b'd', &f64::NAN.to_be_bytes()), 0),
        (Value(b'b', &[255]), 0),
    ] {
        let headers = table(&[("x-delay", delay)]);
        let properties = Properties::default().with(Property::Headers, Some(headers.bytes())).encode();
        let mut message = Message { properties, ..Message::default() };
        topology.route(topology.get(1).unwrap(), &mut message);
        assert_eq!(message.delay_ms, expected, "{delay:?}");
    }
}

/// Returns the log of brokers that lag: they reuse names, and refer to entries that are removed.
fn random_log(random: &mut Random) -> Vec<Change> {
    let (mut exchanges, mut queues, none) = (vec![16], vec![32], Table::default());
    let mut log = vec![exchange(16, "topic", &none), queue(32)];
    for id in (3..80).map(|number| number * 16) {
        let (source, other, target) = (random.pick(&exchanges), random.pick(&exchanges), random.pick(&queues));
        let (name, choice) = (random.pick(&["a", "b"]).to_owned(), random.below(12));
        [&mut exchanges, &mut queues].get_mut(choice).into_iter().for_each(|ids| ids.push(id));
        log.push(match choice {
            0 => (id, Some(Entry { name, exchange_type: "topic".into(), ..Kind::Exchange.entry() })),
            1 => (id, Some(Entry { name, ..Kind::Queue.entry() })),
            2 => (id, Some(Entry { target, ..Kind::Consumer.entry() })),
            3 | 4 => random.pick(&[Kind::Created, Kind::Attached]).on(target),
            5..9 => binding(source, random.pick(&[target, target, other]), random.pick(&["a", "b", "#"]), &none),
            _ => (log[random.below(log.len())].0, None),
        });
    }
    log
}

fn described(topology: &Topology) -> Vec<String> {
    let mut lines = vec![format!("{:?}", Vec::from_iter(topology.orphans()))];
    for kind in [Kind::Exchange, Kind::Queue, Kind::Binding, Kind::Consumer, Kind::Created, Kind::Attached] {
        assert_eq!(topology.all(kind).count(), topology.count(kind));
        lines.extend(topology.all(kind).map(|it| {
            let first = topology.named(kind, "/", &it.name).map(|first| first.id);
            let consumers = Vec::from_iter(topology.of(it.id, Kind::Consumer).map(|consumer| consumer.id));
            let queues = routed(topology, it.id, "a", &Table::default());
            format!("{:?}", (it.id, it.offset, first, consumers, queues, topology.is_abandoned(it.id)))
        }));
    }
    lines
}

#[test]
fn compaction_does_not_change_the_state() {
    for_seeds(150, |random| {
        let log = Vec::from_iter((0..).zip(random_log(random)));
        // A reader has seen some records before the others are compacted. Only a new one can miss tombstones.
        for seen in [0, random.below(log.len())] {
            let (end, mut later) = (seen + random.below(log.len() - seen + 1), BTreeSet::new());
            let kept =
                log[seen..end].iter().rev().filter(|(_, (id, it))| later.insert(*id) && (seen > 0 || it.is_some()));
            let compacted = log[..seen].iter().chain(Vec::from_iter(kept).into_iter().rev()).chain(&log[end..]);
            assert_eq!(described(&applied(compacted.cloned())), described(&applied(log.clone())));
        }
    });
}

#[test]
#[rustfmt::skip]
fn an_entry_and_its_ids_have_their_golden_bytes() {
    let entry = Entry {
        kind: Kind::Queue.into(), virtual_host: "/".into(), name: "q".into(), exchange_type: "t".into(), durable: true,
        auto_delete: true, internal: true, exclusive: true, arguments: hex("016b 6207"), source: 1, target: 2,
        key: "k".into(), broker_id: 3, time_ms: 4, metadata_version: 5, creates_topic: true, queue_number: 6,
        topic_ids: vec![7; 16], is_adopted: true, native_name: String::new(), grace_ms: 0, has_delayed: false,
        is_dormant: false, is_successor: false, ..Entry::default()
    };
    let golden = hex("0802 12012f 1a0171 220174 2801 3001 3801 4001 4a04016b6207 510100000000000000 590200000000000000 \
        62016b 6803 7004 7805 800101 880106 920110 07070707070707070707070707070707 980101");
    assert_eq!((entry.encode_to_vec(), Entry::decode(&*golden).as_ref()), (golden.clone(), Ok(&entry)));
    let later = Entry { native_name: "n".into(), grace_ms: 8, has_delayed: true, ..Entry::default() };
    assert_eq!(later.encode_to_vec(), hex("a201016e a80108 b00101"));
    let revived = Entry { is_dormant: true, is_successor: true, ..Entry::default() };
    assert_eq!(revived.encode_to_vec(), hex("b80101 c00101"));
    assert_eq!([entry.binding_id(), Kind::Created.mark_of(0xa1)].map(key_of), ["86946d387d31c145", "00000000000000a4"]);
    use Kind::*;
    let kinds = [Exchange, Queue, Binding, Consumer, Created, Deleting, Used, Attached];
    assert_eq!(kinds.map(i32::from), [1, 2, 3, 4, 5, 6, 7, 8]);
    // Neither the order of arguments nor the width of a number makes another binding.
    let id = |arguments| Entry { arguments: hex(arguments), ..entry.clone() }.binding_id();
    assert_eq!(id("0161 6207 0162 56"), id("0162 56 0161 730007"));
}

#[test]
fn every_name_has_a_valid_native_name_that_never_changes() {
    for (host, name, native) in [
        ("/", "Orders-1_a.b", "Orders-1_a.b"),
        ("shop", "q", "shop.q"),
        ("/shop", "q", "shop.q"),
        ("/", "a@b", "a_b_7508d8b5018ea640"),
        ("/", "q.dlq", "q.dlq_18de6eb21b35881b"),
        ("/", "__amqp", "__amqp_d1faac39bfff3f06"),
    ] {
        assert_eq!(names::native(host, name), native);
    }
    let mut natives = BTreeSet::new();
    for host in ["/".to_owned(), "\u{e9}".repeat(127), "h".repeat(255)] {
        for name in ["a", ".", "_", "\0", "\u{e9}"].iter().flat_map(|it| [1, 2, 245, 246, 255].map(|n| it.repeat(n))) {
            let native = names::topic(&host, &name);
            assert!(natives.insert(names::group(&names::dead_letters(&native))), "{native}");
        }
    }
}
