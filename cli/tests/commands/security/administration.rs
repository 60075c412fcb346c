//! The commands of an admin: their guards, their messages, and what the audit log records of them.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;

use serde_json::{Value, json};
use tidelog_testkit::{memory_dir, poll};

use super::{PASSWORD, secured, secured_in, token};
use crate::broker::Broker;
use crate::shell::Shell;

/// The only admin could take its own permissions away.
#[test]
fn the_last_admin_cannot_be_removed() {
    let (_broker, admin) = secured("");
    admin.done("user create bare --role admin --no-password");
    let changes = ["user alter admin --remove-role admin", "user alter admin --disable", "user delete admin"];
    for change in changes.into_iter().chain(["acl deny admin all security"]) {
        admin.refuses(change, "first create another admin");
    }
    for change in ["acl deny * alter security", "acl deny * describe security"] {
        admin.refuses(change, "apply to admins too");
    }
    admin.run("token create bare");
    admin.done("user delete admin");
}

#[test]
fn tokens_last_no_longer_than_the_broker_allows() {
    let (_broker, admin) = secured("token_lifetime_max_ms=30m");
    admin.refuses("token create --ttl 31m", "at most 30 minutes");
    for line in ["token create", "cluster join-token"] {
        let expires_ms = admin.run(&format!("{line} --output json")).objects()[0]["expires_ms"].as_i64().unwrap();
        assert_eq!((expires_ms - jiff::Timestamp::now().as_millisecond()) / 60_000, 29, "{line}");
    }
}

#[test]
fn an_export_restores_users_roles_and_rules_in_another_cluster() {
    let ((_first, admin), (second, other)) = (secured(""), secured(""));
    admin.done("role create team --prefix team. --vhost prod/eu");
    assert!(admin.done("role list").contains("allow all vhost:prod/eu"));
    token(&admin, "ana --role team");
    admin.done("user alter ana --disable --add-certificate dns:ana --add-jwt a|1");
    for line in ["acl deny ana read topic:team.x", "acl allow * describe cluster", "quota set ana --requests 9"] {
        admin.done(line);
    }
    let export = admin.done("acl export");
    let (before, malformed) = (other.done("acl export"), second.file("bad", export.replace("deny read", "deny rd")));
    other.refuses(&format!("acl import {malformed}"), "is not a rule");
    assert_eq!(other.done("acl export"), before);
    for new_users in [json!(["ana"]), json!([])] {
        let imported = other.json(&format!("acl import {}", second.file("export", &export)), "imported");
        assert_eq!((&imported[0]["new_users"], other.done("acl export")), (&new_users, export.clone()));
    }

    let bob = second.shell(&format!("token={}", token(&other, "bob")));
    assert!(other.done("acl check bob describe cluster").contains("user:* has the rule"));
    bob.done("alert list");
    other.done("acl remove * describe cluster");
    bob.refuses("alert list", "bob is not authorized to describe cluster");
}

/// Refusals were shown as brokers that do not answer.
#[test]
fn a_refusal_is_not_shown_as_an_outage() {
    let (broker, admin) = secured("");
    let ana = broker.shell(&format!("token={}", token(&admin, "ana")));
    assert!(ana.done("cluster members").contains("needs describe on cluster"));
    let health = ana.run("cluster health --exit-when-healthy");
    assert!(health.code == 1 && health.stdout.contains("health unknown"), "{health:?}");
    for bytes in [16_300, 20_000] {
        broker
            .shell(&format!("token={}", "x".repeat(bytes)))
            .refuses("whoami", &format!("the token has {bytes} bytes"));
    }
}

#[test]
fn an_open_cluster_says_that_its_rules_are_not_enforced() {
    let broker = Broker::start();
    let bob = broker.shell(&format!("token={}", token(&broker, "bob")));
    for line in ["acl deny bob all topic:a", "acl check bob read topic:a", "acl list", "role create a --prefix a"] {
        assert!(broker.run(line).stderr.contains("rules are not enforced"), "{line}");
    }
    assert!(bob.done("whoami").contains("rules are not enforced"));
}

#[test]
fn a_low_default_for_batches_does_not_stop_the_audit_log() {
    let (_broker, admin) = secured("");
    admin.done("cluster config set batch_bytes_max=128");
    admin.done("topic create orders");
    poll("the event is written", || {
        let events = admin.run("consume __audit -o :end").objects();
        events.iter().find(|event| event["permission"] == "create topic:orders").map(drop)
    });
}

/// Events had only the beginning of a request, and neither its outcome nor its credentials.
#[test]
fn the_audit_log_has_each_change_with_its_credential_and_outcome() {
    let (broker, admin) = secured("");
    let root_token = token(&admin, "root --role admin");
    let (root, id) = (broker.shell(&format!("token={root_token}")), &root_token[8..24]);
    let topics: Vec<String> = (0..120).map(|number| format!("topic:{number}")).collect();
    root.done(&format!("acl allow root read {}", topics.join(" ")));
    root.refuses("user delete nobody", "no user");
    root.done("topic create orders");
    let events = poll("the events are written", || {
        let events = admin.run("consume __audit -o :end").objects();
        events.iter().any(|event| event["permission"] == "create topic:orders").then_some(events)
    });
    let of = |call: &str| events.iter().filter(|event| event["call"] == call).collect::<Vec<&Value>>();
    assert_eq!(of("CreateToken")[0]["change"]["token"], id);
    let granted = of("ChangeRules").iter().map(|event| event["change"]["add"].as_array().unwrap().len()).sum::<usize>();
    assert_eq!(granted, topics.len());
    for (call, outcome) in [("ChangeRules", "done"), ("DeleteUser", "failed"), ("CreateTopics", "done")] {
        assert_eq!([&of(call)[0]["outcome"], &of(call)[0]["credential"]], [outcome, &format!("token:{id}")], "{call}");
    }
    assert!(of("DeleteUser")[0]["result"].as_str().unwrap().contains("there is no user nobody"));
}

/// Connections that never logged in kept the admin out.
#[test]
fn connections_without_a_login_give_way() {
    for limit in ["connections_max=8", "connections_per_ip_max=8"] {
        let (broker, admin) = secured(limit);
        let _idle = [(); 12].map(|()| {
            let mut idle = TcpStream::connect(&broker.address).unwrap();
            idle.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap();
            idle
        });
        admin.done("whoami");
    }
}

/// The command needed the address and the CA file of an admin's context.
#[test]
fn reset_admin_needs_only_the_data_directory() {
    for configs in ["tls=required", "tls=off"] {
        let broker = secured_in(memory_dir(), configs);
        // Without this file, the command would call the default address.
        poll("the address is recorded", || fs::metadata(broker.path("data/brokers")).ok());
        let line = format!("user reset-admin --password-stdin --data-dir {}", broker.path("data"));
        for shell in [Shell::default().in_home(broker.dir.path()), broker.shell("")] {
            let run = shell.run_with_input(&line, PASSWORD);
            assert_eq!(run.stdout, "user admin is an admin\n", "{run:?}");
        }
    }
}

#[test]
fn apply_and_export_need_only_the_permissions_of_their_parts_and_name_missing_ones() {
    let (broker, admin) = secured("");
    let ana = broker.shell(&format!("token={}", token(&admin, "ana")));
    admin.done("acl allow ana all topic:shop.*");
    let topics = "[topics.'shop.orders']\n";
    ana.run_with_input("apply -", format!("{topics}[topics.salaries]")).is_refused("line 2: topic salaries: ");
    let file = format!("{topics}[queues.'shop.mail']\ntopic = 'shop.orders'");
    let stopped = ana.run_with_input("apply -", &file);
    assert!(stopped.code == 1 && stopped.stderr.contains("1 of 2 changes were made"), "{stopped:?}");
    admin.done("acl allow ana all group:shop.*");
    assert!(ana.run_with_input("apply -", &file).stdout.ends_with("1 change made\n"));

    ana.refuses("export", "--only topics,queues");
    assert!(ana.done("export --only topics,queues").contains("shop.mail"));
    admin.done("acl deny ana describe-configs topic:shop.orders");
    ana.refuses("export --only topics", "describe-configs on topic:shop.orders");
    ana.run_with_input("apply -", format!("{topics}configs.retention_ms = '1h'")).is_refused("describe-configs");
}
