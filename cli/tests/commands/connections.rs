//! Cluster addresses, and the errors that wrong addresses cause.

use serde_json::json;
use tidelog_testkit::{free_addresses, memory_dir};

use crate::broker::Broker;
use crate::dev_cluster::DevCluster;
use crate::shell::{Run, Shell};

#[test]
fn addresses_may_have_a_scheme_and_errors_name_the_mistake() {
    let broker = Broker::start();
    let Broker { address, http_address, .. } = &broker;
    broker.done("topic create orders --if-not-exists -p 2");
    let again = broker.done("topic create orders --if-not-exists");
    assert_eq!(again, "topic orders exists and has 2 partitions, 1 replica each (3 once there are 3 brokers)\n");
    let home = memory_dir();
    let shell = Shell::default().in_home(home.path());
    for address in [format!("http://{address}/"), format!("' {address}, '")] {
        assert!(shell.done(&format!("topic list --bootstrap {address}")).contains("\norders "), "{address}");
    }
    let expected = format!("error: {http_address} is the HTTP port of a broker");
    shell.refuses(&format!("topic list --bootstrap {http_address}"), &expected);

    let added = shell.done(&format!("context add x http://{address}/"));
    assert!(added.starts_with(&format!("context x ({address}) was added")), "{added}");
    shell.done("topic list");
    assert_eq!(shell.done("context show"), format!("commands connect to {address} (context x)\n"));

    // Shell completion offers names that it fetches from the cluster.
    let mut complete =
        Shell::with(&format!("complete=bash bootstrap={address}")).command("-- tidelog topic describe ord");
    let completed = Run::of(complete.env("_CLAP_COMPLETE_INDEX", "3").env("_CLAP_IFS", "\n"));
    assert_eq!(completed.stdout.trim(), "orders", "{completed:?}");
}

#[test]
fn the_error_for_an_unreachable_advertised_address_names_the_config() {
    let [nowhere] = &free_addresses();
    let broker = Broker::with(&format!("advertise={nowhere}"));
    broker.refuses("topic list", nowhere);
    let expected = "broker 1 advertises this address: it is down, or its config advertise must name an address";
    broker.refuses("topic list", expected);
}

#[test]
fn commands_name_the_context_that_overrides_the_local_cluster() {
    let cluster = DevCluster::up(1);
    let local = cluster.run("context show --output json").objects().remove(0);
    assert_eq!((&local["chosen_by"], &local["local_cluster"]), (&json!("dev"), &json!(null)), "{local}");
    cluster.done("context add prod 127.0.0.1:1");
    let expected = "commands connect to 127.0.0.1:1 (context prod), not to the local cluster of tidelog dev at";
    assert_eq!(cluster.done("context show"), format!("{expected} {}\n", cluster.bootstrap()));
    cluster.refuses("topic delete orders", "127.0.0.1:1 (context prod)");
}
