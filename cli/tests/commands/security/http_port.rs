//! Every path of the HTTP port, for each kind of caller.

use super::{PASSWORD, secured, token};
use crate::broker::Broker;
use crate::http::{ask, post};
use crate::process::poll;

const PAGES: &str = "/ /brokers /alerts /topics /groups /groups/payroll /queues/payslips /queues/payslips/dlq";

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

    let (http, create) = (&broker.http_address, ("/topics", "name=new&partitions=1"));
    for header in [anonymous, &invalid, &nothing, &monitor] {
        submit(&broker, create, http, header);
    }
    assert_eq!(submit(&broker, create, "other.example", &root).0, 403);
    admin.refuses("topic describe new", "new");
    submit(&broker, create, http, &root);
    admin.done("topic describe new");
    for (event, principal, call) in [
        ("unauthenticated", "(anonymous)", "/metrics"),
        ("refused", "nothing", "/metrics"),
        ("change", "root", "CreateTopics"),
    ] {
        poll("the event is in the audit log", || {
            let events = admin.run("consume __audit -o :end").objects();
            events
                .iter()
                .find(|it| it["event"] == event && it["principal"] == principal && it["call"] == call)
                .map(drop)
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
    assert!(submit(&broker, ("/logout", ""), http, &cookie).1.contains("Max-Age=0"));
    admin.done("user alter admin --end-sessions");
    assert_eq!(get(&broker, "/", &cookie).0, 303);

    let statuses: Vec<u16> = (0..6).map(|_| post(http, "/login", http, "user=admin&password=wrong").0).collect();
    assert!(statuses.starts_with(&[401, 401, 401]) && statuses.contains(&429), "{statuses:?}");
}
