//! Brokers that join a secured cluster.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use tempfile::TempDir;

use super::{private, secured};
use crate::broker::{Broker, serve};
use crate::shell::Run;

#[test]
fn a_broker_joins_only_with_the_secret_or_a_token_of_its_own() {
    let ((first, admin), (_other, other_admin)) = (secured(""), secured(""));
    let (dir, join) = (TempDir::new().unwrap(), format!("join={}", first.address));
    let file = |name, text: String| private(dir.path(), name, text);
    let start = |name, configs: &str| serve(&dir.path().join(name), &format!("{join} {configs}"));
    let refused = |name, configs: &str, message| Run::of(&mut start(name, configs)).is_refused(message);
    let token = format!("join_token_file={}", file("token", admin.run("cluster join-token").stdout));
    let foreign = format!("join_token_file={}", file("foreign", other_admin.run("cluster join-token").stdout));
    refused("a", "node_id=2", "tidelog cluster join-token");
    refused("b", &format!("node_id=2 cluster_secret_file={}", file("key", "x".repeat(43))), "cluster secret");
    refused("c", &format!("node_id=2 {foreign}"), "not of this cluster");
    assert_eq!(admin.json("cluster members", "member").len(), 1);

    let second = Broker::start_by(start("d", &format!("node_id=2 {token}")), TempDir::new().unwrap());
    refused("e", &format!("node_id=3 {token}"), "join token");
    second.refuses("topic list", "tidelog login");
    let copied = format!("node_id=3 cluster_secret_file={}", first.path("data/cluster.key"));
    let _third = Broker::start_by(start("f", &copied), TempDir::new().unwrap());
    admin.done("topic create orders -r 3");
    admin.done("produce orders --value replicated");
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
    let dir = TempDir::new().unwrap();
    let configs = format!("node_id=2 join={join} cluster_secret_file={}", first.path("data/cluster.key"));
    let _second = Broker::start_by(serve(&dir.path().join("data"), &configs), dir);
    admin.done("topic create orders -r 2");
    // A proof is a gRPC message of 34 bytes, which has one field of 32 bytes.
    let relayed = relayed.lock().unwrap();
    assert!(!relayed.is_empty() && !relayed.windows(7).any(|bytes| bytes == [0, 0, 0, 0, 34, 10, 32]));
}
