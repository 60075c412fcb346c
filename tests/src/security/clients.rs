//! The client with credentials: sessions, tokens, refusals, quotas and encrypted values.

use std::num::NonZeroU64;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use tidelog_client::{
    AccessMode, BrokerId, Client, Credentials, Keyring, KeyringError, NewPassword, NewToken, Position, Quota, Record,
    UserChange,
};
use tokio::time::{Instant, sleep, timeout};

use super::secured::{PASSWORD, Secured, name, token_id, write_private};
use crate::running::{PATIENCE, create, next, read_all, send};

async fn refusal(secured: &Secured, credentials: Credentials) -> String {
    let connected = Client::builder(secured.address()).credentials(credentials).connect();
    connected.await.expect_err("the credentials are invalid").to_string()
}

/// Produces, consumes in a group and works on a queue for some time, and fails at the first error.
async fn work(client: &Client, time: Duration, mut meanwhile: impl AsyncFnMut(u32)) {
    let producer = client.producer().build().await.unwrap();
    let member = client.consumer().group("billing").subscribe(["orders"]).start(Position::Start);
    let mut member = member.build().await.unwrap();
    let mut worker = client.queue("emails").topic("orders").open().await.unwrap().consumer().build();
    let end = Instant::now() + time;
    for number in (0_u32..).take_while(|_| Instant::now() < end) {
        let value = number.to_string();
        producer.send(Record::to("orders").value(value.clone())).await.unwrap().await.unwrap();
        assert_eq!(next(&mut member).await.value.unwrap(), value);
        let job = timeout(PATIENCE, worker.next()).await.unwrap().unwrap().unwrap();
        assert_eq!(job.value(), value.as_bytes());
        job.accept().await.unwrap();
        meanwhile(number).await;
        sleep(Duration::from_millis(20)).await;
    }
    member.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_outlive_their_sessions() {
    let secured = Secured::start(&[("session_lifetime_ms", "2000")]).await;
    create(&secured.client, "orders", 1).await;
    work(&secured.client, Duration::from_secs(6), async |_| {}).await;
    secured.running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_follow_a_token_file_through_a_rotation() {
    let secured = Secured::start(&[]).await;
    create(&secured.client, "orders", 1).await;
    let (old, file) =
        (secured.user("ana", &["all topic:*", "all group:*"]).await, secured.running.dir.path().join("t"));
    write_private(&file, &format!("\u{feff}{old}\r\n"));
    let client = secured.connect(Credentials::token_file(&file)).await;
    let rotate = async |number| {
        if number == 1 {
            write_private(&file, &secured.token("ana").await);
            sleep(Duration::from_millis(1100)).await;
            secured.admin.revoke_token(token_id(&old)).await.unwrap();
        }
    };
    work(&client, Duration::from_secs(4), rotate).await;
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o644)).unwrap();
    assert!(refusal(&secured, Credentials::token_file(&file)).await.contains("chmod"));
    secured.running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_passwords_and_unknown_users_look_alike() {
    let secured = Secured::start(&[]).await;
    secured.admin.create_user(&name("off"), &[], Some(&NewPassword::new(PASSWORD).unwrap())).await.unwrap();
    secured.admin.alter_user(&name("off"), [UserChange::Enabled(false)]).await.unwrap();
    let wrong = refusal(&secured, Credentials::password("admin", "a wrong password")).await;
    assert!(wrong.contains("invalid user or password"), "{wrong}");
    for user in ["unknown", "off"] {
        assert_eq!(refusal(&secured, Credentials::password(user, PASSWORD)).await, wrong);
    }
    let log = secured.audit_log().await;
    assert!(log.iter().any(|event| event["event"] == "unauthenticated" && event["principal"] == "admin"));
    assert!(!log.iter().any(|event| event["principal"] == "unknown"));
    secured.running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_manages_its_own_credentials_only_after_a_login_by_password() {
    let secured = Secured::start(&[]).await;
    let roles = [name("reader"), name("writer")];
    secured.admin.create_user(&name("ana"), &roles, Some(&NewPassword::new(PASSWORD).unwrap())).await.unwrap();
    create(&secured.client, "orders", 1).await;
    let login = Credentials::password("ana", PASSWORD);
    let ana = secured.connect(login.clone()).await.admin();
    let (reading, _) = ana.create_token(NewToken { roles: vec![name("reader")], ..NewToken::default() }).await.unwrap();
    assert!(ana.create_token(NewToken { roles: vec![name("admin")], ..NewToken::default() }).await.is_err());
    assert!(ana.alter_user(&name("ana"), [UserChange::AddRole(name("admin"))]).await.is_err());

    let reader = secured.connect(Credentials::token(reading.expose())).await;
    let new_password = || [UserChange::Password(NewPassword::new("another long password").unwrap())];
    assert!(reader.admin().create_token(NewToken::default()).await.is_err());
    assert!(reader.admin().alter_user(&name("ana"), new_password()).await.is_err());
    let producer = reader.producer().build().await.unwrap();
    let error = producer.send(Record::to("orders").value("a")).await.unwrap().await.unwrap_err().to_string();
    assert!(error.contains("ana is not authorized to write topic:orders"), "{error}");

    let session = login.current_token().unwrap();
    assert!(ana.alter_user(&name("admin"), new_password()).await.is_err());
    ana.alter_user(&name("ana"), new_password()).await.unwrap();
    refusal(&secured, Credentials::token(session.expose())).await;
    reader.admin().describe_caller().await.unwrap();
    secured.running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_reaches_the_program_and_names_the_command_that_ends_it() {
    let secured = Secured::start(&[]).await;
    create(&secured.client, "orders", 1).await;
    secured.client.queue("emails").topic("orders").open().await.unwrap();
    let rules = ["describe topic:orders", "describe group:emails"];
    let client = secured.connect(Credentials::token(secured.user("ana", &rules).await)).await;
    let producer = client.producer().build().await.unwrap();
    let mut consumer = client.consumer().assign([("orders", 0, Position::Start)]).build().await.unwrap();
    let mut worker = client.queue("emails").open().await.unwrap().consumer().build();
    let member = async {
        match client.consumer().group("billing").subscribe(["orders"]).build().await {
            Ok(mut member) => member.next().await.unwrap().unwrap_err().to_string(),
            Err(error) => error.to_string(),
        }
    };
    let errors = async {
        [
            (producer.send(Record::to("orders")).await.unwrap().await.unwrap_err().to_string(), "write topic:orders"),
            (consumer.next().await.unwrap().unwrap_err().to_string(), "read topic:orders"),
            (worker.next().await.unwrap().unwrap_err().to_string(), "read group:emails"),
            (member.await, "read group:billing"),
        ]
    };
    for (error, permission) in timeout(Duration::from_secs(20), errors).await.unwrap() {
        assert!(error.contains(&format!("tidelog acl allow ana {permission}")), "{error}");
    }
    secured.running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_refuses_nothing_and_lists_what_it_would() {
    let secured = Secured::start(&[]).await;
    create(&secured.client, "orders", 1).await;
    let ana = secured.connect(Credentials::token(secured.user("ana", &["read topic:orders"]).await)).await;
    assert!(secured.admin.set_access_mode(AccessMode::DryRun).await.is_err(), "it would open the cluster");
    for mode in [AccessMode::Open, AccessMode::DryRun] {
        secured.admin.set_access_mode(mode).await.unwrap();
    }
    send(&ana, [Record::to("orders").value("a")]).await;
    send(&secured.running.client().await, [Record::to("orders").value("b")]).await;
    let callers = secured.admin.describe_access(BrokerId::new(1)).await.unwrap().callers;
    let listed: Vec<_> = callers.iter().map(|caller| (caller.user.as_deref(), caller.permission.as_str())).collect();
    assert_eq!(listed, [(None, ""), (Some("ana"), "write topic:orders")]);
    // Only an admin manages users, once there is one.
    for client in [ana, secured.running.client().await] {
        let error = client.admin().create_user(&name("eve"), &[name("admin")], None).await.unwrap_err().to_string();
        assert!(error.contains("is not authorized to alter security"), "{error}");
    }
    secured.running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_rules_and_sessions_survive_a_restart() {
    let secured = Secured::start(&[]).await;
    let session = Credentials::password("admin", PASSWORD);
    secured.connect(session.clone()).await;
    let (token, users) = (secured.user("ana", &["read topic:a*"]).await, secured.admin.list_users().await.unwrap());
    let session = Credentials::token(session.current_token().unwrap().expose());
    let secured = Secured::of(secured.running.restart().await, session).await;
    assert_eq!(secured.admin.list_users().await.unwrap(), users);
    secured.connect(Credentials::token(token)).await;
    assert!(refusal(&secured, Credentials::default()).await.contains("tidelog login"));
    secured.running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quotas_slow_a_user_down_without_errors() {
    let secured = Secured::start(&[]).await;
    create(&secured.client, "orders", 1).await;
    let ana = secured.connect(Credentials::token(secured.user("ana", &["all topic:orders"]).await)).await;
    let rate = NonZeroU64::new(100_000);
    let quota = Quota { produce_bytes: rate, fetch_bytes: rate, requests: NonZeroU64::new(10) };
    secured.admin.set_quota(Some(&name("ana")), Some(quota)).await.unwrap();
    // A bucket holds the allowance of one second, so three times that takes two seconds.
    let is_slow = |started: Instant| started.elapsed() > Duration::from_millis(1800);
    let started = Instant::now();
    send(&ana, (0..3).map(|_| Record::to("orders").value("x".repeat(100_000)))).await;
    assert!(is_slow(started));
    let started = Instant::now();
    assert_eq!(read_all(&ana, "orders", 1).await[&0].len(), 3);
    assert!(is_slow(started));
    let started = Instant::now();
    for _ in 0..31 {
        ana.admin().list_topics(false).await.unwrap();
    }
    assert!(is_slow(started));
    assert!(secured.running.broker.metrics()().contains("tidelog_throttled_seconds_total{user=\"ana\"}"));
    secured.running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn encrypted_values_need_their_key_their_topic_and_their_record_key() {
    let (running, client) = crate::running::Running::with_topic("patients", 1).await;
    let [old, new] = [format!("2025 {}", "a".repeat(32)), format!("2026 {}", "b".repeat(32))];
    let [rotated, old, new] = [format!("{new}\r\n\r\n{old}"), old, new].map(|text| Keyring::parse(&text).unwrap());
    let record = || Record::to("patients").key("17").value("confidential");
    let records =
        [old.encrypt(record()), old.encrypt(record()).key("18"), record(), old.encrypt(Record::to("patients"))];
    send(&client, records).await;
    let mut consumer = client.consumer().assign([("patients", 0, Position::Start)]).build().await.unwrap();
    let sealed = next(&mut consumer).await;
    assert!(!String::from_utf8_lossy(sealed.value.as_ref().unwrap()).contains("confidential"));
    assert_eq!(rotated.decrypt(&sealed), Ok(Some("confidential".into())));
    assert_eq!(new.decrypt(&sealed), Err(KeyringError::UnknownKey("1:2025".to_owned())));
    assert_eq!(old.decrypt_from("other", &sealed), Err(KeyringError::Forged));
    for expected in [Err(KeyringError::Forged), Err(KeyringError::NotEncrypted), Ok(None)] {
        assert_eq!(old.decrypt(&next(&mut consumer).await), expected);
    }
    running.stop().await;
}
