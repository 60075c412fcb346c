//! Runs the guide to the local cluster as printed.

use super::{User, tutorial};
use crate::dev_cluster::{DevCluster, free_first_port};

#[test]
fn the_guide_to_the_local_cluster_prints_what_it_shows() {
    // The guide's first `dev up` starts these brokers again, on their free ports.
    let cluster = DevCluster::up(3);
    cluster.done("dev down");
    let replaced = vec![
        ("--port 9420".to_owned(), format!("--port {}", free_first_port())),
        // The tests' shell would hide the log lines that the guide shows.
        ("tidelog dev ".to_owned(), "env -u TIDELOG_LOG tidelog dev ".to_owned()),
    ];
    tutorial::follow(&User::new(cluster.home.path(), replaced), "docs/start/local-cluster.md");
}
