//! Brokers whose configs differ only in their ID and address, as the pods of a StatefulSet do.

use std::fs;
use std::path::PathBuf;

use tempfile::TempDir;
use tidelog_testkit::{Cluster, free_addresses, memory_dir, poll};

use crate::http::get;
use crate::shell::{Shell, broker_program};

struct EqualBrokers {
    cluster: Cluster,
    http_addresses: [String; 3],
    configs: String,
    dir: TempDir,
}

impl EqualBrokers {
    fn new() -> Self {
        let dir = memory_dir();
        let cluster = Cluster::new(&broker_program(), dir.path(), &free_addresses::<3>());
        let configs = format!("log=info rack= join={}", cluster.bootstrap());
        Self { cluster, http_addresses: free_addresses(), configs, dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Starts a broker with an empty log, and waits until the log has this text.
    fn start(&mut self, id: u32, expected: &str) {
        let configs = format!("{} http_listen={}", self.configs, self.http_address(id));
        let broker = self.cluster.broker_mut(id);
        broker.kill();
        fs::write(broker.data_dir().with_extension("log"), "").unwrap();
        broker.set_configs(&configs);
        // Unlike `Cluster::spawn`, this gives the broker no `--join` of its own.
        broker.spawn().unwrap();
        self.await_log(id, expected);
    }

    fn await_log(&self, id: u32, expected: &str) {
        poll(expected, || self.cluster.broker(id).log().contains(expected).then_some(()));
    }

    fn start_all(&mut self, order: [u32; 3]) {
        self.start(order[0], "waiting for a broker");
        self.start(order[1], "waiting for a broker");
        self.start(order[2], "broker started");
        for id in order {
            self.await_log(id, "broker started");
        }
    }

    fn http_address(&self, id: u32) -> &str {
        &self.http_addresses[id as usize - 1]
    }

    fn in_sync(&self, id: u32) -> (u16, String) {
        get(self.http_address(id), "/health/in-sync", "localhost")
    }
}

#[test]
fn new_brokers_create_one_secured_cluster() {
    let mut brokers = EqualBrokers::new();
    let [key, password, ca] =
        ["cluster.key", "admin.password", "ca.pem"].map(|it| brokers.path(it).display().to_string());
    for secret in [&key, &password] {
        Shell::default().done(&format!("cluster secret create --out {secret}"));
    }
    Shell::default().done(&format!("cluster ca --secret-file {key} --out {ca}"));
    brokers.configs += &format!(" tls=required cluster_secret_file={key} admin_password_file={password}");

    brokers.start_all([1, 3, 2]);

    let settings = format!("bootstrap={} ca_file={ca}", brokers.cluster.bootstrap());
    let shell = Shell::with(&settings).in_home(brokers.dir.path());
    assert!(shell.run("topic list").stderr.contains("requires authentication"));
    let login = shell.run_with_input("login --user admin --password-stdin", fs::read(password).unwrap());
    assert_eq!(login.code, 0, "{login:?}");
    let health = shell.run("cluster health --exit-when-healthy --timeout 60");
    assert!(health.code == 0 && health.stdout.contains("3 brokers"), "{health:?}");
}

#[test]
fn a_lost_volume_creates_no_second_cluster_and_is_not_in_sync_until_it_is_copied() {
    let mut brokers = EqualBrokers::new();
    brokers.start_all([3, 2, 1]);
    let shell = Shell::at(brokers.cluster.broker(2).address());
    shell.done("topic create orders -p 1 -r 3");
    shell.produce("orders --compression none", format!("{}\n", "x".repeat(10_000)).repeat(200));
    for id in 1..=3 {
        poll("the broker is in sync", || (brokers.in_sync(id).0 == 200).then_some(()));
    }

    // The first broker has created the cluster. While the others are down, nothing shows it that this cluster exists.
    brokers.cluster.broker_mut(1).lose_data().unwrap();
    brokers.cluster.kill_all();
    brokers.start(1, "waiting for a broker");
    let configs = brokers.configs.clone();
    brokers.configs += " reassignment_rate_bytes=1024";
    brokers.start(2, "");
    brokers.start(3, "broker started");
    brokers.await_log(1, "tidelog cluster replace 1");

    poll("the broker is replaced", || (shell.run("cluster replace 1").code == 0).then_some(()));
    brokers.start(1, "broker started");
    let (status, reason) = brokers.in_sync(1);
    assert!(status == 503 && reason.contains("still copying"), "{reason}");
    poll("the others are in sync", || (brokers.in_sync(2).0 == 200 && brokers.in_sync(3).0 == 200).then_some(()));

    brokers.configs = configs;
    for id in [2, 3] {
        brokers.start(id, "broker started");
    }
    poll("the broker is in sync", || (brokers.in_sync(1).0 == 200).then_some(()));
    assert_eq!(shell.done("consume orders -o :end").lines().count(), 200);
}
