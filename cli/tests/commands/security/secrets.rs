//! Secrets stay secret.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use rustix::process::Signal;
use tidelog_testkit::{free_addresses, memory_dir};

use super::{PASSWORD, private, secured, token};
use crate::broker::{Broker, serve};
use crate::bundles::unpack;
use crate::http::{ask, post};
use crate::shell::Run;

/// Returns the content of all files below `path`, except the cluster secret. Checks that only the owner can read them.
fn stored(path: &Path) -> String {
    assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o077, 0, "{path:?}");
    match fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| stored(&entry.unwrap().path())).collect(),
        Err(_) if path.ends_with("cluster.key") => String::new(),
        Err(_) => String::from_utf8_lossy(&fs::read(path).unwrap()).replace('\0', ""),
    }
}

/// Returns the token that `tidelog login` has stored.
fn session(broker: &Broker) -> String {
    let mut files = fs::read_dir(broker.path(".local/state/tidelog/sessions")).unwrap();
    stored(&files.next().unwrap().unwrap().path()).lines().next().unwrap().to_owned()
}

#[test]
fn amqp_commands_send_the_token_of_a_file() {
    let (broker, admin) = secured("");
    let file = private(broker.dir.path(), "token", token(&admin, "ana --role admin"));
    admin.done(&format!("amqp bind amq.topic --exchange amq.fanout --token-file {file}"));
}

#[test]
fn planted_secrets_do_not_appear_in_output() {
    // A bundle has the metrics only if the HTTP port is known.
    let ([http], webhook) = (free_addresses(), "http://127.0.0.1:9/sesame-of-the-webhook");
    let (broker, admin) = secured(&format!("log=trace audit_reads=true http_listen={http} alert_webhook={webhook}"));
    let (api_token, join_token) = (token(&admin, "ana --role monitor"), admin.run("cluster join-token").stdout);
    let session = session(&broker);
    let key = fs::read_to_string(broker.data_dir().join("cluster.key")).unwrap();
    let (http, file) = (&broker.http_address, private(broker.dir.path(), "token", &api_token));
    let get = |path: &str, token: &str| {
        ask(http, &format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {token}"), "").1
    };
    let verbose = broker.shell("log=trace");
    let runs = [
        verbose.run_with_input("login --user admin --password-stdin", "a-wrong-sesame"),
        verbose.run_with_input("login --user admin --password-stdin", PASSWORD),
        verbose.run_with_input("user create bob --password-stdin", "sesame-of-the-user-bob"),
        verbose.run_with_input("user password bob --password-stdin", "sesame"),
        verbose.run_with_input(
            &format!("user reset-admin root --password-stdin --data-dir {}", broker.path("data")),
            PASSWORD,
        ),
        verbose.run(&format!("token revoke {api_token}")),
        verbose.run(&format!("topic create refused --token-file {file}")),
        verbose.run(&format!("cluster bundle --to {}", broker.path("bundle.tar.gz"))),
        verbose.run("token list"),
        verbose.run("context show"),
        verbose.run("consume __audit -o :end"),
        broker.shell(&format!("log=trace token={api_token}x")).run("whoami"),
        broker.shell(&format!("log=trace token={}", join_token.trim())).run("whoami"),
    ];
    let codes: Vec<i32> = runs.iter().map(|run| run.code).collect();
    assert_eq!(codes, [1, 0, 0, 1, 0, 1, 1, 0, 0, 0, 0, 1, 1]);
    let mut texts: Vec<String> = runs.iter().map(|run| format!("{run:?}")).collect();
    texts.push(post(http, "/login", http, "user=sesame-in-the-wrong-field&password=a-wrong-sesame").1);
    texts.extend([get("/metrics", &api_token), get("/brokers", &session), get("/", &format!("{api_token}x"))]);
    let bundle = unpack(Path::new(&broker.path("bundle.tar.gz")));
    assert!(bundle["metrics-1.txt"].contains("tidelog_access_refused_total{"), "{bundle:?}");
    texts.extend(bundle.into_values());
    texts.push(fs::read_to_string(format!("/proc/{}/cmdline", broker.pid())).unwrap());
    let (_, dir) = broker.end(Signal::TERM);
    texts.extend([fs::read_to_string(dir.path().join("log")).unwrap(), stored(&dir.path().join("data"))]);

    // The start of a token is its ID, and the end of a join token is the public certificate of the authority.
    let secrets = ["sesame", &api_token[30..], &session[session.len() - 20..], &join_token[30..50], key.trim()];
    for (text, secret) in texts.iter().flat_map(|text| secrets.map(|secret| (text, secret))) {
        let lines: Vec<&str> = text.lines().filter(|line| line.contains(secret)).take(3).collect();
        assert!(lines.is_empty(), "{secret}: {lines:?}");
    }
}

#[test]
fn copies_of_records_are_readable_only_by_their_owner() {
    let broker = Broker::start();
    broker.done("topic create t -p 1");
    broker.done("produce t --value confidential");
    for (line, name) in
        [("backup t ", "a"), ("cluster bundle --to ", "b"), ("replay t --from start --to end --into file:", "c")]
    {
        assert_eq!(broker.run(&format!("{line}{}", broker.path(name))).code, 0, "{line}");
        assert!(!stored(Path::new(&broker.path(name))).is_empty());
    }
}

#[test]
fn an_unusable_password_file_creates_no_cluster() {
    let dir = memory_dir();
    let start = |configs: &str| Run::of(&mut serve(&dir.path().join("data"), configs));
    let (short, readable) = (private(dir.path(), "short", "short"), private(dir.path(), "readable", PASSWORD));
    fs::set_permissions(&readable, fs::Permissions::from_mode(0o644)).unwrap();
    start(&format!("admin_password_file={short}")).is_refused("12");
    start(&format!("admin_password_file={readable}")).is_refused("chmod 600");
    start(&format!("admin_password_file={short}-missing")).is_refused("short-missing");
    // This start fails after it has decided to require logins. The next one must not create an open cluster.
    let good = private(dir.path(), "good", PASSWORD);
    start(&format!("admin_password_file={good} tls=required tls_client_ca_file={short}")).is_refused("short");
    start("").is_refused("set admin_password_file again");
}

#[test]
fn the_session_of_an_earlier_cluster_does_not_lock_the_user_out_of_an_open_one() {
    let (secured, _) = secured("");
    let session = session(&secured);
    let open = Broker::start();
    open.shell(&format!("token={session}")).done("topic list");
}
