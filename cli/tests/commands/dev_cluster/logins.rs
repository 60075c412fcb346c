//! `tidelog dev` with logins and TLS.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use serde_json::{Value, json};
use tidelog_client::{Client, Credentials, Tls};

use super::{DevCluster, free_first_port};

const PASSWORD: &str = "the password of the admin";

#[track_caller]
fn log_in(cluster: &DevCluster, password: impl AsRef<[u8]>) {
    let login = cluster.run_with_input("login --user admin --password-stdin", password);
    assert_eq!(login.code, 0, "{login:?}");
}

#[track_caller]
fn faults_work(cluster: &DevCluster) {
    cluster.done("dev restart 2");
    cluster.done("dev cut 1 2");
    assert_eq!(cluster.column("cut_off_from"), [json!([2]), json!([1])]);
    cluster.done("dev heal");
}

#[test]
fn a_secure_cluster_requires_logins_and_every_dev_command_works() {
    let cluster = DevCluster::not_started();
    let first = free_first_port();
    let login = cluster.json(&format!("dev up -n 1 --secure --port {first}"), "dev_login").remove(0);
    let path = |field: &str| login[field].as_str().unwrap();
    for secret in ["password_file", "token_file"] {
        assert_eq!(fs::metadata(path(secret)).unwrap().permissions().mode() & 0o777, 0o600);
    }
    cluster.done("dev up -n 2");
    cluster.refuses("topic list", &format!("--password-stdin < {:?}", path("password_file")));
    faults_work(&cluster);

    cluster.done("dev up --set tls=required");
    assert!(cluster.done("dev status").contains("https://127.0.0.1:"));
    assert!(cluster.column("leads").iter().all(Value::is_u64));
    faults_work(&cluster);
    log_in(&cluster, fs::read(path("password_file")).unwrap());
    cluster.done("topic create t");

    // As `dev up` prints it.
    let builder = Client::builder(cluster.bootstrap()).tls(Tls::with_ca_file(path("ca_file")).unwrap());
    let topics = tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = builder.credentials(Credentials::token_file(path("token_file"))).connect().await.unwrap();
        client.admin().list_topics(false).await.unwrap()
    });
    assert_eq!(topics.len(), 1);

    // Neither the files nor the session of this cluster reach the next one.
    cluster.done("dev purge --yes");
    assert!(!cluster.data_dir().exists());
    assert_eq!(fs::read_dir(cluster.home.path().join(".local/state/tidelog/sessions")).unwrap().count(), 0);
}

/// Regression: once logins were required, a restart timed out, and `dev cut` was refused despite a login.
#[test]
fn dev_commands_work_after_logins_are_turned_on_by_hand() {
    let cluster = DevCluster::up(2);
    let secret = cluster.home.path().join("cluster.key");
    cluster.done(&format!("cluster secret create --out {}", secret.display()));
    for id in [1, 2] {
        fs::copy(&secret, cluster.data_dir().join(format!("broker-{id}/cluster.key"))).unwrap();
        cluster.done(&format!("dev restart {id}"));
    }
    assert_eq!(cluster.run_with_input("user create admin --role admin --password-stdin", PASSWORD).code, 0);
    log_in(&cluster, PASSWORD);
    cluster.wait_until_healthy();
    cluster.done("cluster require-login");
    faults_work(&cluster);

    cluster.done("logout");
    cluster.refuses("dev cut 1 2", "run: tidelog login");
    cluster.done("dev down");
    cluster.done(&format!("dev up -n 3 --port {}", free_first_port()));
    assert_eq!(cluster.column("state"), ["up"; 3]);
}
