//! Open streams end when their permissions or credentials do.

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use prost::Message as _;
use tidelog_client::{AccessMode, Record, UserChange};
use tidelog_proto::api::v1;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::rows::{consume, fetch, fetch_records, join, named, produce};
use super::secured::{Secured, name, token_id};
use super::wire::{Caller, Outcome, Responses, Sent, sent};
use crate::running::{create, read_all, send};

const RULES: [&str; 3] = ["read topic:orders", "write topic:orders", "read group:*"];

#[derive(Clone, Copy, Debug)]
enum Revocation {
    RemovedRules,
    Denied,
    RevokedToken,
    DisabledUser,
    DeletedUser,
    /// The caller is anonymous, and the cluster begins to require logins.
    RequiredLogin,
}

async fn start() -> Secured {
    let secured = Secured::start(&[]).await;
    create(&secured.client, "orders", 1).await;
    secured.client.queue("emails").topic("orders").open().await.unwrap();
    send(&secured.client, [Record::to("orders").value("early")]).await;
    secured
}

/// Opens a stream, and waits for its first response.
async fn opened(caller: &Caller, sent: &Sent) -> (Responses, mpsc::UnboundedSender<Bytes>) {
    let (requests, mut more) = mpsc::unbounded_channel();
    let has_more = sent.call.method != "FetchRecords";
    let more = stream::poll_fn(move |context| if has_more { more.poll_recv(context) } else { None.into() });
    let mut responses = caller.open(sent, more).await;
    let first = responses.next().await;
    assert!(matches!(first, Outcome::Served(_)), "{}: {first:?}", sent.call.method);
    (responses, requests)
}

async fn check(revocation: Revocation) {
    let secured = start().await;
    let (token, mut caller) = (secured.user("ana", &RULES).await, Caller::anonymous(&secured.address()).await);
    match revocation {
        Revocation::RequiredLogin => secured.admin.set_access_mode(AccessMode::Open).await.unwrap(),
        _ => caller = caller.with(&token),
    }
    // Creates the coordinator's topic.
    drop(secured.admin.describe_group("billing").await);
    let mut member = secured.client.consumer().group("first").subscribe(["orders"]).build().await.unwrap();
    drop(timeout(Duration::from_millis(200), member.next()).await);
    member.close().await.unwrap();
    let request = produce(named("orders"));
    let (mut acks, batches) = opened(&caller, &sent::<v1::ProduceResponse>("Broker/Produce", &request)).await;
    let mut streams = Vec::new();
    for sent in [fetch(named("orders")), fetch_records("orders"), consume("emails"), join("billing", "orders")] {
        streams.push((sent.call.method, opened(&caller, &sent).await));
    }

    let admin = &secured.admin;
    match revocation {
        Revocation::RemovedRules => secured.change_rules("ana", &[], &RULES[..2]).await,
        Revocation::Denied => secured.change_rules("ana", &["deny all topic:ord*"], &[]).await,
        Revocation::RevokedToken => admin.revoke_token(token_id(&token)).await.unwrap(),
        Revocation::DisabledUser => admin.alter_user(&name("ana"), [UserChange::Enabled(false)]).await.unwrap(),
        Revocation::DeletedUser => admin.delete_user(&name("ana")).await.unwrap(),
        Revocation::RequiredLogin => admin.set_access_mode(AccessMode::Login).await.unwrap(),
    }
    drop(batches.send(request.encode_to_vec().into()));
    send(&secured.client, [Record::to("orders").value("confidential")]).await;

    let ack = acks.next().await;
    assert!(!matches!(&ack, Outcome::Served(_)), "{revocation:?}: {ack:?}");
    for (method, (mut responses, _requests)) in streams {
        let end = loop {
            match responses.next().await {
                Outcome::Served(text) if !text.is_empty() => assert!(!text.contains("confidential"), "{method}"),
                end => break end,
            }
        };
        let is_told = match (&end, revocation) {
            (Outcome::Refused(_), Revocation::RemovedRules | Revocation::Denied) => true,
            (Outcome::Unauthenticated(text) | Outcome::Failed(text), _) => text.contains("no longer valid"),
            _ => false,
        };
        assert!(is_told, "{method} after {revocation:?}: {end:?}");
    }
    assert_eq!(read_all(&secured.client, "orders", 1).await[&0], ["early", "new", "confidential"]);
    secured.running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_end_with_their_permissions() {
    check(Revocation::RemovedRules).await;
    check(Revocation::Denied).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_end_with_their_credentials() {
    for revocation in
        [Revocation::RevokedToken, Revocation::DisabledUser, Revocation::DeletedUser, Revocation::RequiredLogin]
    {
        check(revocation).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_of_other_rules_leaves_streams_open() {
    let secured = start().await;
    let caller = Caller::anonymous(&secured.address()).await.with(&secured.user("ana", &RULES).await);
    let mut streams = Vec::new();
    for sent in [fetch(named("orders")), fetch_records("orders"), consume("emails")] {
        streams.push(opened(&caller, &sent).await);
    }
    secured.change_rules("ana", &["deny all topic:other"], &["write topic:orders"]).await;
    send(&secured.client, [Record::to("orders").value("later")]).await;
    for (mut responses, _requests) in streams {
        loop {
            match responses.next().await {
                Outcome::Served(text) if text.contains("later") => break,
                outcome => assert!(matches!(&outcome, Outcome::Served(text) if !text.is_empty()), "{outcome:?}"),
            }
        }
    }
    secured.running.stop().await;
}
