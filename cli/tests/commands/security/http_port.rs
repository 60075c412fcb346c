//! Every path of the HTTP port, for each kind of caller.

use std::time::Instant;

use serde_json::Value;
use tidelog_testkit::poll;

use super::{PASSWORD, secured, token};
use crate::broker::Broker;
use crate::http::{ask, post, text};

const PAGES: &str = "/ /brokers /alerts /topics /groups /groups/payroll /queues/payslips /queues/payslips/dlq \
                     /users /schedules /routes /amqp /connections /topics/salaries/partitions \
                     /topics/salaries/consumers /topics/salaries/configs /topics/salaries/write?again=0:0 \
                     /topics/salaries/deletion";

/// The paths that show a record.
const RECORDS: &str = "/topics/salaries /topics/salaries/records.jsonl /topics/salaries/records.csv \
                       /topics/salaries/records/0/0 /queues/payslips/tasks/0/0";

fn get(broker: &Broker, path: &str, header: &str) -> (u16, String) {
    ask(&broker.http_address, &format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n{header}"), "")
}

fn submit(broker: &Broker, (path, fields): (&str, &str), origin: &str, header: &str) -> (u16, String) {
    let http = &broker.http_address;
    ask(http, &format!("POST {path} HTTP/1.1\r\nhost: {http}\r\norigin: http://{origin}\r\n{header}"), fields)
}

fn bearer(token: &str) -> String {
    format!("authorization: Bearer {token}")
}

#[test]
fn each_path_serves_what_the_rules_of_its_caller_allow() {
    let (broker, admin) = secured("");
    admin.done("topic create salaries -p 1");
    admin.done("produce salaries --value confidential");
    admin.done("consume salaries -g payroll -o start -n 1");
    admin.done("queue create payslips --topic salaries --start earliest");
    admin.done("queue schedule create payslips yearly @yearly -v confidential");
    let [nothing, monitor, root] = ["nothing", "monitor --role monitor", "root --role admin"];
    let [nothing, monitor, root] = [nothing, monitor, root].map(|user| bearer(&token(&admin, user)));
    let (anonymous, invalid, stale) = ("accept: */*", bearer("tidelog_invalid"), "cookie: tidelog-local=tidelog_s_x");
    let status = |path, header: &str| get(&broker, path, header).0;

    for path in ["/health/live", "/health/ready", "/login", "/console.css"] {
        assert_eq!(status(path, anonymous), 200, "{path}");
    }
    assert_eq!(crate::shell::run(&format!("ready --http {}", broker.http_address)).stdout, "ready\n");
    let callers = [anonymous, &invalid, stale, &nothing, &monitor, &root];
    assert_eq!(callers.map(|header| status("/metrics", header)), [401, 401, 401, 403, 200, 200]);
    for path in PAGES.split(' ').chain(RECORDS.split(' ')) {
        assert_eq!([anonymous, &invalid, stale].map(|header| status(path, header)), [303, 401, 303], "{path}");
        assert_eq!(status(path, &root), 200, "{path}");
        assert!(!get(&broker, path, &monitor).1.contains("confidential"), "{path}");
        let page = get(&broker, path, &nothing).1;
        let hidden =
            ["confidential", "salaries", "payroll", "payslips"].into_iter().filter(|name| !path.contains(name));
        hidden.for_each(|name| assert!(!page.contains(name), "{path} reveals {name}: {page}"));
    }
    for path in RECORDS.split(' ') {
        assert!(get(&broker, path, &root).1.contains("confidential"), "{path}");
    }
    let (code, cause) = get(&broker, "/topics/salaries/records.csv", &monitor);
    assert!(code == 400 && cause.contains("read"), "a refused download must not look like a file: {code} {cause}");
    assert_eq!(status("/connections", &nothing), 403);
    let names_users = |header: &str| get(&broker, "/connections", header).1.contains("<td>root</td>");
    assert!(names_users(&root) && !names_users(&monitor));

    for (event, principal, call) in [("unauthenticated", "(anonymous)", "/metrics"), ("refused", "nothing", "/metrics")]
    {
        poll("the event is in the audit log", || {
            let events = admin.run("consume __audit -o :end").objects();
            events
                .iter()
                .find(|it| it["event"] == event && it["principal"] == principal && it["call"] == call)
                .map(drop)
        });
    }
}

/// Every form that changes the cluster, with valid fields, in an order in which each succeeds.
const FORMS: [(&str, &str); 20] = [
    ("/topics", "name=new&partitions=1"),
    ("/topics/new/records", "value=a"),
    ("/topics/new/configs", "key=retention_ms&value=3600000"),
    ("/topics/new/start", "partition=0&before=1&confirmation=new"),
    ("/topics/new/deletion", "confirmation=new"),
    ("/groups/billing/offsets", "orders%2F0=0"),
    ("/groups/billing/deletion", "confirmation=billing"),
    ("/queues", "name=other&topic=orders"),
    ("/queues/other/offsets", "0=0"),
    ("/queues/other/deletion", "confirmation=other"),
    ("/queues/emails/configs", "key=lock_ms&value=2m"),
    ("/queues/emails/pause", ""),
    ("/queues/emails/resume", ""),
    ("/queues/emails/tasks", "value=f&delay=1h"),
    ("/queues/emails/tasks/0/5/cancel", ""),
    ("/queues/emails/dlq/0/0/edit", "value=fixed"),
    ("/queues/emails/dlq/0/1/redrive", ""),
    ("/queues/emails/dlq/0/2/drop", ""),
    ("/queues/emails/dlq/redrive", "dry_run=redrive&ends=4"),
    ("/queues/emails/dlq/drop", "ends=5&confirmation=emails"),
];

#[test]
#[ignore = "slow; `just slow` runs it"]
fn each_form_changes_nothing_without_its_permission() {
    let (broker, admin) = secured("");
    admin.done("topic create orders -p 1");
    admin.done("queue create emails --topic orders");
    admin.produce("orders", "a\nb\nc\nd\ne\n");
    admin.done("consume orders -g billing -o start -n 1");
    assert_eq!(admin.run("queue consume emails -n 5 --exec 'exit 65'").code, 0);
    poll("the dead letters are written", || (admin.json("queue dlq emails", "dead_letter").len() == 5).then_some(()));
    let [nothing, root] = ["nothing", "root --role admin"].map(|user| bearer(&token(&admin, user)));
    let (anonymous, invalid, stale) = ("accept: */*", bearer("tidelog_invalid"), "cookie: tidelog-local=tidelog_s_x");
    let state = || {
        let fields = |line: &str, keys: &str| {
            let objects = admin.run(&format!("{line} --output json")).objects();
            Vec::from_iter(
                objects.iter().flat_map(|it| keys.split(' ').filter_map(|key| it.get(key))).map(Value::to_string),
            )
        };
        [
            fields("topic describe new", "high_watermark log_start_offset value"),
            fields("topic describe orders", "high_watermark"),
            fields("group describe billing", "offset"),
            fields("queue describe emails", "state value cancelled"),
            fields("queue describe other", "state first_unsettled_offset"),
            vec![admin.done("queue dlq emails -f %v")],
        ]
    };
    let (http, mut before) = (&broker.http_address, state());
    for (number, form) in FORMS.into_iter().enumerate() {
        // Each form has a user of its own, which identifies its refusal in the audit log.
        let monitor = bearer(&token(&admin, &format!("monitor-{number} --role monitor")));
        for header in [anonymous, &invalid, stale, &nothing, &monitor] {
            let (status, answer) = submit(&broker, form, http, header);
            assert!(status >= 400 || answer.contains("location: /login"), "{form:?}, {header}: {answer}");
        }
        assert_eq!(submit(&broker, form, "other.example", &root).0, 403, "{form:?}");
        assert_eq!(state(), before, "{form:?}");
        let (status, answer) = submit(&broker, form, http, &root);
        assert_eq!(status, 303, "{form:?}: {}", text(&answer));
        before = poll(form.0, || Some(state()).filter(|after| *after != before && *after == state()));
    }
    for (number, (path, _)) in FORMS.into_iter().enumerate() {
        poll(path, || {
            let (events, user) = (admin.run("consume __audit -o :end").objects(), format!("monitor-{number}"));
            events.iter().find(|it| it["event"] == "refused" && it["principal"] == user).map(drop)
        });
    }
}

#[test]
fn the_console_has_a_login_and_slows_down_guessing() {
    let (broker, admin) = secured("metrics_open=true");
    let (http, right) = (&broker.http_address, format!("user=admin&password={PASSWORD}"));
    assert_eq!(get(&broker, "/metrics", "accept: */*").0, 200);
    assert_eq!(post(http, "/login", "other.example", &right).0, 403);
    let (status, answer) = post(http, "/login", http, &right);
    let cookie = answer.lines().find_map(|line| line.strip_prefix("set-cookie: ")).unwrap();
    assert!(status == 303 && cookie.contains("; HttpOnly; SameSite=Strict"), "{answer}");
    let cookie = format!("cookie: {}", cookie.split(';').next().unwrap());
    assert!(get(&broker, "/", &cookie).1.contains("action=\"/logout\""));

    // Behind a proxy that adds HTTPS, the cookie lacked `Secure`.
    let answer = ask(http, &format!("POST /login HTTP/1.1\r\nhost: {http}\r\norigin: https://{http}"), &right).1;
    let secure = answer.lines().find_map(|line| line.strip_prefix("set-cookie: ")).unwrap();
    assert!(secure.starts_with("__Host-") && secure.ends_with("; Secure"), "{secure}");
    let secure = format!("cookie: {}", secure.split(';').next().unwrap());

    // A copy of the cookie outlived the logout.
    assert!(submit(&broker, ("/logout", ""), http, &cookie).1.contains("tidelog-local=; Max-Age=0"));
    assert_eq!([&cookie, &secure].map(|cookie| get(&broker, "/", cookie).0), [303, 200]);
    admin.done("user alter admin --end-sessions");
    assert_eq!(get(&broker, "/", &secure).0, 303);

    let started = Instant::now();
    assert_eq!([(); 3].map(|()| post(http, "/login", http, "user=admin&password=wrong").0), [401; 3]);
    assert!(post(http, "/login", http, &right).0 == 303 && started.elapsed().as_secs() >= 2);
}
