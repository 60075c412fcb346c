//! Policies and definitions. RabbitMQ 4.2 chooses and combines policies as these tests expect.

use prost::Message as _;
use serde_json::{Value as Json, json};

use super::{for_seeds, hex};
use crate::definitions::fields::Fields;
use crate::definitions::objects::{read_declaration, read_policy};
use crate::definitions::{File, NativeState, Plan};
use crate::topology::Topology;
use crate::topology::arguments::{Options, Overflow};
use crate::topology::entry::{Entry, Id, Kind, key_of};
use crate::topology::policy::pattern::Pattern;

const QUEUE: Id = 16;

fn policy(name: &str, priority: i64, definition: Json) -> Entry {
    let object = json!({ "pattern": "^q", "priority": priority, "definition": definition });
    read_policy(Kind::Policy.named("/", name), &mut Fields::of(object).unwrap()).unwrap()
}

fn queue(arguments: Json) -> Entry {
    let named = Entry { creates_topic: true, ..Kind::Queue.named("/", "q") };
    read_declaration(named, &mut Fields::of(json!({ "arguments": arguments })).unwrap()).unwrap()
}

fn apply(topology: &mut Topology, id: Id, entry: Option<&Entry>) {
    topology.apply(0, Some(key_of(id).as_bytes()), entry.map(Entry::encode_to_vec).as_deref());
}

fn options(queue: &Entry, policies: &[Entry]) -> Options {
    let mut topology = Topology::default();
    policies.iter().for_each(|policy| apply(&mut topology, policy.named_id(), Some(policy)));
    apply(&mut topology, QUEUE, Some(queue));
    Options::clone(&topology.get(QUEUE).unwrap().options())
}

fn plan(file: &Json) -> Plan {
    let native = NativeState { groups: ["group".to_owned()].into(), ..NativeState::default() };
    Plan::of(&File::parse(&file.to_string()).unwrap(), Some("/"), Topology::default(), &native)
}

fn refused(plan: &Plan) -> Vec<&str> {
    plan.findings.iter().filter(|it| it.is_unsupported).map(|it| it.place.as_str()).collect()
}

#[test]
fn the_smaller_number_counts_and_otherwise_the_argument() {
    let definition =
        json!({ "max-length": 2, "message-ttl": 9, "overflow": "reject-publish", "dead-letter-exchange": "p" });
    let cap = Entry { is_operator: true, ..policy("p", 0, json!({ "expires": 7, "max-length": 3 })) };
    let policies = [policy("p", 0, definition), cap];
    let mut arguments =
        json!({ "x-max-length": 5, "x-message-ttl": 1, "x-overflow": "drop-head", "x-dead-letter-exchange": "a" });
    let classic = options(&queue(arguments.clone()), &policies);
    assert_eq!([classic.length_max, classic.ttl_ms, classic.expires_ms], [2, 1, 7].map(Some));
    assert_eq!((classic.overflow, classic.next_exchange.as_deref()), (Overflow::DropHead, Some("a")));
    arguments["x-queue-type"] = json!("quorum");
    assert_eq!(options(&queue(arguments), &policies).overflow, Overflow::Reject);
}

#[test]
fn only_the_highest_policy_that_suits_a_queue_applies() {
    let policies = [
        policy("low", 0, json!({ "expires": 1 })),
        policy("quorum", 1, json!({ "delivery-limit": 1 })),
        policy("classic", 2, json!({ "queue-mode": "lazy" })),
        Entry { apply_to: "exchanges".into(), ..policy("exchanges", 3, json!({})) },
        Entry { virtual_host: "other".into(), ..policy("other", 3, json!({})) },
    ];
    for kind in ["classic", "quorum"] {
        let options = options(&queue(json!({ "x-queue-type": kind })), &policies);
        assert_eq!((options.policy.as_deref(), options.expires_ms), (Some(kind), None));
    }
    assert_eq!(options(&Entry { creates_topic: false, ..queue(json!({})) }, &policies).policy, None);
}

#[test]
fn the_options_depend_only_on_the_policies_that_exist() {
    for_seeds(20, |random| {
        let queue = queue(json!({}));
        let mut topology = Topology::default();
        apply(&mut topology, QUEUE, Some(&queue));
        for length in 1..20 {
            let mut new = policy(random.pick(&["a", "b", "c"]), random.pick(&[0, 1]), json!({ "max-length": length }));
            new.pattern = random.pick(&["q", "q", "other"]).into();
            apply(&mut topology, new.named_id(), (random.below(4) > 0).then_some(&new));
            let left: Vec<_> = topology.all(Kind::Policy).map(|it| Entry::clone(it)).collect();
            assert_eq!(**topology.get(QUEUE).unwrap().options(), options(&queue, &left));
        }
    });
}

#[test]
fn a_leading_look_ahead_covers_only_the_first_alternative() {
    for (text, matched, missed) in [
        (r"^(?!amq\.).*", "amqp", "amq.topic"),
        (r"^(?!(a|b)\)|[)]).", "a", "b)"),
        (r"^(?!a).b|c", "ac", "ab"),
        (r"^(?!.*\.dlq$)", "é", "é.dlq"),
        (r"é\w", "aéb", "é."),
    ] {
        let pattern = Pattern::new(text).unwrap();
        assert!(pattern.matches(matched) && !pattern.matches(missed), "{text}");
    }
    for text in ["(", "^(?!a", "a(?<!b)", "(a{999}){999}"] {
        assert!(Pattern::new(text).is_err(), "{text}");
    }
}

#[test]
fn the_usual_exclusions_match_as_in_rabbitmq() {
    for (text, matched, missed) in [
        (r".*(?<!\.dlq)$", "a a.dlq.b dlq", "a.dlq .dlq"),
        (r"work\..*(?<!\.dlq)(?<!\.retry|\.later)$", "work.a my.work.", "a work.dlq work.a.retry work.a.later"),
        (r"^(?!amq\.)(?!tmp).+(?<!_dead)$", "a a.tmp", "amq.a tmp a_dead"),
        (r"^((?!dead).)*$", "a dea.d", "dead a.dead.b"),
        (r"^[a-z]\.(?:(?!dead|[)|]).)+$", "a.b", "a. a.undead a.b) 1.b"),
        (r"^dead\.((?!dead).)*?$", "dead. dead.a", "dead.dead a"),
        (r"^shop\.(?!dlq)\w+", "shop.a shop.a.dlq", "shop.dlq1 shop. my.shop.a"),
    ] {
        let pattern = Pattern::new(text).unwrap();
        assert!(matched.split(' ').all(|name| pattern.matches(name)), "{text}");
        assert!(!missed.split(' ').any(|name| pattern.matches(name)), "{text}");
    }
    // A translation would change what these match.
    for text in ["a|b(?<!c)$", "^a*(?!b)", "^(a|ab)(?!c)", "^((?!a).)*", "^((?!$).)*$", "(?i)a(?<!b)$", "^a(?!b)?"] {
        assert!(Pattern::new(text).unwrap_err().reason().contains("look-around"), "{text}");
    }
}

#[test]
fn only_a_tie_with_different_effects_stops_an_import() {
    for (first, second, is_refused) in [
        (json!({ "queue-mode": "lazy" }), json!({ "queue-version": 2 }), false),
        (json!({ "max-length": 5, "ha-mode": "all" }), json!({ "max-length": 5, "alternate-exchange": "x" }), false),
        (json!({ "max-length": 5 }), json!({ "queue-mode": "lazy" }), true),
    ] {
        let policy = |name, definition| json!({ "name": name, "pattern": "^q", "definition": definition });
        let plan = plan(&json!({ "queues": [{ "name": "q" }], "policies": [policy("a", first), policy("b", second)] }));
        assert_eq!(!plan.obstacles.is_empty(), is_refused, "{:?}", plan.obstacles);
    }
}

#[test]
fn policies_and_connections_have_their_golden_bytes() {
    let entry = Entry {
        configs: vec!["c".into()],
        pattern: "p".into(),
        apply_to: "a".into(),
        priority: 2,
        is_operator: true,
        user: "u".into(),
        address: "1".into(),
        is_encrypted: true,
        connected_ms: 3,
        ..Kind::Policy.entry()
    };
    assert_eq!(
        entry.encode_to_vec(),
        hex("080c ca010163 d2010170 da010161 e00102 e80101 f2010175 fa010131 800201 880203")
    );
    assert_eq!(key_of(Kind::Policy.named("/shop", "p").named_id()), "45825f8e5cb92586");
    assert_eq!(
        [Kind::Governed, Kind::LetterTopic, Kind::VirtualHost, Kind::Connection].map(i32::from),
        [10, 11, 13, 14]
    );
}

#[test]
fn a_plan_names_every_part_that_will_not_work() {
    let plan = plan(&json!({
        "vhosts": [{ "name": "a" }, { "name": "/a" }],
        "exchanges": [{ "name": "x", "type": "x-consistent-hash" }, { "name": "amq.topic", "type": "topic" }],
        "queues": [
            { "name": "q", "durable": "true", "arguments": [] },
            { "name": "q", "durable": false },
            { "name": "s", "type": "stream" },
            { "name": "group" },
        ],
        "bindings": [
            { "source": "amq.topic", "destination": "q", "destination_type": "queue" },
            { "source": "x", "destination": "q", "destination_type": "queue" },
            { "source": "amq.topic", "destination": "q", "destination_type": "queue", "routingkey": "k" },
        ],
        "policies": [
            { "name": "low", "pattern": "", "definition": { "federation-upstream": "a", "expires": 9 } },
            { "name": "high", "pattern": "", "priority": 1, "definition": { "ha-mode": "all" } },
        ],
        "parameters": [{ "component": "shovel", "name": "s", "value": {} }],
        "queue": [{}],
    }));
    let expected =
        "vhosts[1] exchanges[0] queues[1] queues[2] queues[3] bindings[1] bindings[2] policies[0] parameters[0] queue";
    assert_eq!(refused(&plan).join(" "), expected);
    let places: Vec<_> = plan.steps.iter().map(|step| step.place.as_str()).collect();
    assert_eq!(
        places,
        ["vhosts[0]", "vhost '/'", "the policies of vhost '/'", "queues[0]", "bindings[0]", "vhost '/'"]
    );
    let last: Json = serde_json::from_slice(&plan.steps[2].request.body).unwrap();
    assert_eq!(last["policies"][0]["definition"], json!({ "expires": 9 }));
}

#[test]
fn a_plan_counts_the_dead_letter_queues_of_policies() {
    let half = tidelog_raft::metadata::MetadataLimit::Queues.allowed() / 2;
    for (count, expected) in [(half, ""), (half + 1, "policies[0]")] {
        let queues: Vec<_> = (0..count).map(|number| json!({ "name": number.to_string() })).collect();
        let policy = json!({ "name": "p", "pattern": "", "definition": { "dead-letter-exchange": "amq.fanout" } });
        assert_eq!(refused(&plan(&json!({ "queues": queues, "policies": [policy] }))).join(" "), expected);
    }
}

/// Another queue at the dead-letter exchange hid that the target of the letters was skipped.
#[test]
fn a_plan_skips_no_binding_that_the_letters_of_a_limited_queue_may_need() {
    let binding =
        |name| json!({ "source": "x", "destination": name, "destination_type": "queue", "routing_key": name });
    for (bindings, obstacles) in [(vec![binding("other")], 0), (vec![binding("other"), binding("dead")], 1)] {
        let queues = json!([
            { "name": "work", "arguments": { "x-max-length": 2, "x-dead-letter-exchange": "x" } },
            { "name": "dead", "arguments": { "x-queue-type": "stream" } },
            { "name": "other" },
        ]);
        let file = json!({ "exchanges": [{ "name": "x", "type": "direct" }], "queues": queues, "bindings": bindings });
        assert_eq!(plan(&file).obstacles.len(), obstacles);
    }
}

#[test]
fn a_plan_skips_no_alternate_exchange_or_keyed_queue_that_letters_may_need() {
    let work =
        |exchange| json!({ "name": "w", "arguments": { "x-max-length": 2, "x-dead-letter-exchange": exchange } });
    let stream = json!({ "name": "dead", "arguments": { "x-queue-type": "stream" } });
    assert_eq!(plan(&json!({ "queues": [work(""), stream] })).obstacles.len(), 1);

    let alternate = json!({ "alternate-exchange": "rest" });
    let mut file = json!({
        "exchanges": [{ "name": "x", "type": "direct", "arguments": alternate }, { "name": "rest", "type": "x-random" }],
        "queues": [work("x"), { "name": "other" }],
        "bindings": [{ "source": "x", "destination": "other", "destination_type": "queue", "routing_key": "other" }],
    });
    assert_eq!(plan(&file).obstacles.len(), 1);
    file["exchanges"][1]["type"] = json!("fanout");
    assert_eq!(plan(&file).obstacles.len(), 0);
    file["policies"] = json!([{ "name": "p", "pattern": "x(?!y)", "apply-to": "exchanges", "definition": alternate }]);
    assert_eq!(plan(&file).obstacles.len(), 1);
}

/// Any import ended the hold of an interrupted one, so the held letters were dropped without a route.
#[test]
fn only_the_same_file_completes_an_interrupted_import() {
    let file = |name: &str| File::parse(&json!({ "queues": [{ "name": name }] }).to_string()).unwrap();
    let hold = Kind::Import.named("/", &file("first").fingerprint());
    for (name, host, replaces_incomplete, obstacles) in
        [("first", "/", false, 0), ("other", "/", false, 1), ("other", "/", true, 0), ("other", "shop", false, 0)]
    {
        let mut topology = Topology::default();
        topology.apply(1, Some(key_of(hold.named_id()).as_bytes()), Some(&hold.encode_to_vec()));
        let native = NativeState { replaces_incomplete, ..NativeState::default() };
        let plan = Plan::of(&file(name), Some(host), topology, &native);
        assert_eq!(plan.obstacles.len(), obstacles, "{plan:?}");
        assert_eq!(plan.findings.iter().any(|it| it.text.contains("stays incomplete")), host != "/", "{plan:?}");
    }
}

/// The replacement ended the hold, and the queue dropped its dead letters from then on.
#[test]
fn a_replacement_must_give_the_held_queues_a_route() {
    let arguments = json!({ "x-dead-letter-exchange": "x", "x-dead-letter-routing-key": "k" });
    let arguments = crate::definitions::fields::to_table(arguments.as_object().unwrap()).unwrap().bytes().to_vec();
    let entries = [Kind::Import.named("/", "first"), Entry { arguments, ..Kind::Queue.named("/", "held") }];
    let bound =
        |key| json!([{ "source": "x", "destination": "dead", "destination_type": "queue", "routing_key": key }]);
    for (bindings, obstacles) in [(json!([]), 1), (bound("typo"), 1), (bound("k"), 0)] {
        let mut topology = Topology::default();
        for (offset, entry) in (1..).zip(&entries) {
            topology.apply(offset, Some(key_of(entry.named_id()).as_bytes()), Some(&entry.encode_to_vec()));
        }
        let exchange = json!({ "name": "x", "type": "direct" });
        let file = json!({ "exchanges": [exchange], "queues": [{ "name": "dead" }], "bindings": bindings });
        let native = NativeState { replaces_incomplete: true, ..NativeState::default() };
        let plan = Plan::of(&File::parse(&file.to_string()).unwrap(), Some("/"), topology, &native);
        assert_eq!(plan.obstacles.len(), obstacles, "{plan:?}");
    }
}

/// The deleted queue waited for its letters, those for the import, and the import for the queue's route.
#[test]
fn a_deleted_queue_stops_no_replacement() {
    let arguments = json!({ "x-dead-letter-exchange": "typo" });
    let arguments = crate::definitions::fields::to_table(arguments.as_object().unwrap()).unwrap().bytes().to_vec();
    let hold = Kind::Import.named("/", "first");
    let queue = Entry { arguments, ..Kind::Queue.named("/", "held") };
    let mark = Entry { target: queue.named_id(), ..Kind::Deleting.entry() };
    let entries = [(hold.named_id(), &hold), (queue.named_id(), &queue), (Kind::Deleting.mark_of(mark.target), &mark)];
    for (count, obstacles) in [(2, 1), (3, 0)] {
        let mut topology = Topology::default();
        for (offset, (id, entry)) in (1..).zip(&entries[..count]) {
            topology.apply(offset, Some(key_of(*id).as_bytes()), Some(&entry.encode_to_vec()));
        }
        let native = NativeState { replaces_incomplete: true, ..NativeState::default() };
        let file = File::parse(&json!({ "queues": [{ "name": "other" }] }).to_string()).unwrap();
        assert_eq!(Plan::of(&file, Some("/"), topology, &native).obstacles.len(), obstacles);
    }
}

/// A replaced import went on to overwrite the policies of its successor.
#[test]
fn every_step_within_a_hold_requires_it() {
    let plan = plan(&json!({
        "exchanges": [{ "name": "x", "type": "fanout" }],
        "queues": [{ "name": "q" }],
        "policies": [{ "name": "p", "pattern": "q", "definition": { "dead-letter-exchange": "x" } }],
        "bindings": [{ "source": "x", "destination": "q", "destination_type": "queue" }],
    }));
    let guarded: Vec<_> = plan.steps.iter().map(|step| step.guarded_request().target.contains("?import=")).collect();
    assert_eq!(guarded, [false, true, true, true, true, false], "{plan:?}");
}
