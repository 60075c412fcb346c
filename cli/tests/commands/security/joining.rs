//! Brokers that join a secured cluster.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::{fs, thread};

use rustix::process::Signal;
use tempfile::TempDir;
use tidelog_testkit::{Process, free_addresses, memory_dir, poll};

use super::{private, secured, token};
use crate::broker::{Broker, serve};
use crate::http::ask;
use crate::shell::Run;

#[test]
fn a_broker_joins_only_with_the_secret_or_a_token_of_its_own() {
    let ((first, admin), (_other, other_admin)) = (secured(""), secured(""));
    let (dir, join) = (memory_dir(), format!("join={}", first.address));
    let file = |name, text: String| private(dir.path(), name, text);
    let start = |name, configs: &str| serve(&dir.path().join(name), &format!("{join} {configs}"));
    let refused = |name, configs: &str, message| Run::of(&mut start(name, configs)).is_refused(message);
    let token = format!("join_token_file={}", file("token", admin.run("cluster join-token").stdout));
    let foreign = format!("join_token_file={}", file("foreign", other_admin.run("cluster join-token").stdout));
    refused("a", "node_id=2", "tidelog cluster join-token");
    refused("b", &format!("node_id=2 cluster_secret_file={}", file("key", "x".repeat(43))), "cluster secret");
    refused("c", &format!("node_id=2 {foreign}"), "not of this cluster");
    assert_eq!(admin.json("cluster members", "member").len(), 1);

    let second = Broker::start_by(start("d", &format!("node_id=2 {token}")), memory_dir());
    refused("e", &format!("node_id=3 {token}"), "join token");
    second.refuses("topic list", "tidelog login");
    let copied = format!("node_id=3 cluster_secret_file={}", first.path("data/cluster.key"));
    let _third = Broker::start_by(start("f", &copied), memory_dir());
    admin.done("topic create orders -r 3");
    admin.done("produce orders --value replicated");
}

/// Such a broker counted as used, ignored its token, and served as a cluster of its own.
#[test]
fn a_secured_broker_that_was_started_alone_joins_with_a_token_unless_it_was_used() {
    let (first, admin) = secured("tls=optional");
    let alone = |node_id: u32, command: &str| {
        let (broker, own_admin) = secured(&format!("node_id={node_id}"));
        own_admin.done(command);
        poll("the audit log exists", || (own_admin.run("topic describe __audit").code == 0).then_some(()));
        broker.end(Signal::TERM).1
    };
    let again =
        |dir: &TempDir, configs: &str| serve(&dir.path().join("data"), &format!("join={} {configs}", first.address));
    let token = |dir: &TempDir| private(dir.path(), "token", admin.run("cluster join-token").stdout);

    let (unused, used) = (alone(2, "whoami"), alone(3, "topic create orders"));
    for tls in ["off", "required"] {
        Run::of(&mut again(&unused, &format!("node_id=2 tls={tls}"))).is_refused("this broker's cluster secret");
    }
    let key = fs::read(used.path().join("data/cluster.key")).unwrap();
    Run::of(&mut again(&used, &format!("node_id=3 join_token_file={}", token(&used)))).is_refused("topics or users");
    assert_eq!(fs::read(used.path().join("data/cluster.key")).unwrap(), key);
    let _second = Broker::start_by(again(&unused, &format!("node_id=2 join_token_file={}", token(&unused))), unused);
    admin.done("topic create orders -r 2");
}

/// Prometheus was blind during the worst outage.
#[test]
fn a_restarted_broker_without_a_majority_serves_its_metrics() {
    let ((first, admin), [http]) = (secured(""), free_addresses());
    let others = [2, 3].map(|id| {
        let configs =
            format!("node_id={id} join={} cluster_secret_file={}", first.address, first.path("data/cluster.key"));
        let dir = memory_dir();
        Broker::start_by(serve(&dir.path().join("data"), &configs), dir)
    });
    poll("all vote", || {
        admin.json("cluster members", "member").iter().all(|it| it["metadata"] != "follows").then_some(())
    });
    let bearer = format!("host: localhost\r\nauthorization: Bearer {}", token(&admin, "prometheus --role monitor"));
    // Only a clean shutdown records at once that the token is committed.
    let dir = first.end(Signal::TERM).1;
    drop(others);
    let _restarted = Process::spawn(
        serve(&dir.path().join("data"), &format!("http_listen={http}")).stderr(Stdio::null()).stdout(Stdio::null()),
    );
    poll("the port listens", || TcpStream::connect(&http).ok());
    poll("metrics are served", || {
        (ask(&http, &format!("GET /metrics HTTP/1.1\r\n{bearer}"), "").0 == 200).then_some(())
    });
    assert!(ask(&http, "GET /metrics HTTP/1.1\r\nhost: localhost", "").0 == 401);
}

/// A program at a broker's former address could pass the handshake on to a real broker, and keep the connection.
#[test]
fn a_broker_authenticates_only_at_the_advertised_address() {
    let ((first, admin), relay) = (secured(""), TcpListener::bind("127.0.0.1:0").unwrap());
    let (join, target) = (relay.local_addr().unwrap(), first.address.clone());
    let relayed = Arc::new(Mutex::new(Vec::new()));
    let record = Arc::clone(&relayed);
    thread::spawn(move || {
        for mut caller in relay.incoming().map_while(Result::ok) {
            let Ok(mut broker) = TcpStream::connect(&target) else { return };
            let (mut answers, mut back) = (broker.try_clone().unwrap(), caller.try_clone().unwrap());
            thread::spawn(move || io::copy(&mut answers, &mut back));
            let record = Arc::clone(&record);
            thread::spawn(move || {
                let mut bytes = [0; 4096];
                while let Ok(count @ 1..) = caller.read(&mut bytes) {
                    record.lock().unwrap().extend_from_slice(&bytes[..count]);
                    drop(broker.write_all(&bytes[..count]));
                }
                broker.shutdown(Shutdown::Both)
            });
        }
    });
    let dir = memory_dir();
    let configs = format!("node_id=2 join={join} cluster_secret_file={}", first.path("data/cluster.key"));
    let _second = Broker::start_by(serve(&dir.path().join("data"), &configs), dir);
    admin.done("topic create orders -r 2");
    // A proof is a gRPC message of 34 bytes, which has one field of 32 bytes.
    let relayed = relayed.lock().unwrap();
    assert!(!relayed.is_empty() && !relayed.windows(7).any(|bytes| bytes == [0, 0, 0, 0, 34, 10, 32]));
}
