//! A running group changes between the classic protocol and that of KIP-848.

use bytes::{Buf as _, Bytes};
use tidelog_kafka::codec::{consumer_group_heartbeat, heartbeat, join_group, leave_group, sync_group};
use tokio::time::timeout;

use super::client::{Client, PATIENCE, create, errors, start};
use super::group_heartbeats::{Member, described, joining};
use super::groups::{commit, find, join};
use crate::users::until;

/// The start of a list whose only topic is `t`.
const TOPIC: &[u8] = b"\0\0\0\x01\0\x01t";

fn partitions(numbers: &[i32]) -> Vec<u8> {
    let count = [i32::try_from(numbers.len()).unwrap()];
    TOPIC.iter().copied().chain(count.iter().chain(numbers).flat_map(|number| number.to_be_bytes())).collect()
}

/// A classic member with a cooperative strategy. As the leader, it takes both partitions.
#[derive(Default)]
struct Classic {
    id: String,
    instance_id: Option<String>,
    user_data: &'static [u8],
    generation: i32,
    is_leader: bool,
    owned: Vec<i32>,
}

impl Classic {
    fn join(&self) -> join_group::Request {
        let metadata = [&[0, 1], TOPIC, &[0; 4], &partitions(&self.owned)].concat().into();
        join_group::Request {
            protocols: vec![join_group::JoinGroupRequestProtocol { name: "own".to_owned(), metadata }],
            group_instance_id: self.instance_id.clone(),
            rebalance_timeout_ms: 60_000,
            ..join(&self.id)
        }
    }

    async fn rebalance(&mut self, client: &mut Client) {
        let mut request = self.join();
        let mut joined = client.call(request.clone()).await;
        if joined.error_code == 79 {
            request.member_id = joined.member_id;
            joined = client.call(request).await;
        }
        assert_eq!(joined.error_code, 0);
        self.is_leader = joined.leader == joined.member_id;
        self.id = joined.member_id;
        self.generation = joined.generation_id;
        let length = u32::try_from(self.user_data.len()).unwrap().to_be_bytes();
        let assignment = Bytes::from([&[0, 0], &*partitions(&[0, 1]), &length, self.user_data].concat());
        let request = sync_group::Request {
            group_id: "g".to_owned(),
            generation_id: self.generation,
            member_id: self.id.clone(),
            assignments: vec![sync_group::SyncGroupRequestAssignment { member_id: self.id.clone(), assignment }],
            ..Default::default()
        };
        let synced = client.call(request).await;
        assert_eq!(synced.error_code, 0);
        let mut numbers = synced.assignment[2..].strip_prefix(TOPIC).unwrap_or(&[0; 4]);
        self.owned = (0..numbers.get_i32()).map(|_| numbers.get_i32()).collect();
    }

    async fn beat(&self, client: &mut Client) -> i16 {
        let request = heartbeat::Request {
            group_id: "g".to_owned(),
            generation_id: self.generation,
            member_id: self.id.clone(),
            group_instance_id: self.instance_id.clone(),
        };
        client.call(request).await.error_code
    }

    /// Follows the coordinator until it has `count` partitions, and no rebalance is due.
    async fn settle(&mut self, client: &mut Client, count: usize) {
        let settled = async {
            loop {
                match self.beat(client).await {
                    0 if self.owned.len() == count => break,
                    27 => self.rebalance(client).await,
                    code => assert_eq!(code, 0),
                }
            }
        };
        timeout(PATIENCE, settled).await.unwrap();
    }

    async fn commit(&self, client: &mut Client, partition: i32) -> Vec<i16> {
        let mut request = commit(&self.id, self.generation, "");
        request.topics[0].partitions[0].partition_index = partition;
        errors(&client.call(request).await)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_group_changes_its_protocol_and_back_and_no_partition_has_two_readers() {
    let (broker, dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    client.call(create("t", 2)).await;
    find(&mut client).await;
    let mut old = Classic::default();
    old.rebalance(&mut client).await;
    let mut new = Member::join(&mut client, joining("a")).await;
    assert_eq!(old.beat(&mut client).await, 27);
    old.rebalance(&mut client).await;
    assert_eq!((old.is_leader, old.owned.len()), (false, 1));
    let moved = 1 - old.owned[0];
    assert_eq!(old.commit(&mut client, moved).await, [0; 0]);
    assert_eq!(described(&mut client).await.1, [[0, 0], [2, 1]], "the revocation is not reported yet");
    broker.stop().await.unwrap();

    let (broker, _unused) = start(&[("data_dir", dir.path().to_str().unwrap())]).await;
    let mut client = Client::of(&broker).await;
    find(&mut client).await;
    old.settle(&mut client, 1).await;
    new.receive(&mut client, 1).await;
    assert_eq!(old.commit(&mut client, moved).await, [22]);

    client.call(new.request(-1)).await;
    // A downgrade can lose against the rebalance after the leave. The next heartbeat retries it.
    let mut code = 0;
    until("the coordinator interrupts the classic member", async || {
        code = old.beat(&mut client).await;
        code != 0
    })
    .await;
    assert_eq!(code, 27);
    assert_eq!(old.commit(&mut client, old.owned[0]).await, [0; 0]);
    old.settle(&mut client, 2).await;
    assert_eq!((old.is_leader, old.generation), (true, 2));
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_classic_member_joins_a_group_of_the_new_protocol_but_not_with_an_evicted_id() {
    let (broker, _dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    client.call(create("t", 2)).await;
    find(&mut client).await;
    let mut new = Member::join(&mut client, joining("a")).await;
    new.receive(&mut client, 2).await;
    let mut old = Classic::default();
    old.rebalance(&mut client).await;
    assert_eq!(old.owned, [0; 0]);
    new.receive(&mut client, 1).await;
    new.beat(&mut client, true).await;
    old.settle(&mut client, 1).await;

    let evict = leave_group::Request { group_id: "g".to_owned(), member_id: old.id.clone(), ..Default::default() };
    assert_eq!(client.call_in(2, evict).await.error_code, 0);
    assert_eq!(client.call(old.join()).await.error_code, 25);
    assert_eq!(old.commit(&mut client, old.owned[0]).await, [25]);
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_static_member_returns_with_the_new_protocol_unless_its_assignor_has_own_data() {
    let (broker, _dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    client.call(create("t", 2)).await;
    find(&mut client).await;
    let mut old = Classic { instance_id: Some("one".to_owned()), user_data: b"tasks", ..Classic::default() };
    old.rebalance(&mut client).await;
    let request = consumer_group_heartbeat::Request { instance_id: old.instance_id.clone(), ..joining("a") };
    assert_eq!([client.call(request.clone()).await.error_code, old.beat(&mut client).await], [69, 0]);
    old.user_data = b"";
    old.rebalance(&mut client).await;
    Member::join(&mut client, request).await.receive(&mut client, 2).await;
    assert_eq!(old.beat(&mut client).await, 82);
    broker.stop().await.unwrap();
}

/// Regression test: in a mixed group, each `JoinGroup` started the rebalance timeout again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_classic_member_that_keeps_reconnecting_with_a_revoked_partition_is_evicted() {
    let (broker, _dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    client.call(create("t", 2)).await;
    find(&mut client).await;
    let mut old = Classic::default();
    old.rebalance(&mut client).await;
    let _new = Member::join(&mut client, joining("a")).await;
    let keeps_both = join_group::Request { rebalance_timeout_ms: 1000, ..old.join() };
    let sync = sync_group::Request {
        group_id: "g".to_owned(),
        generation_id: old.generation,
        member_id: old.id.clone(),
        ..Default::default()
    };
    until("the coordinator refuses the member", async || {
        client.call(sync.clone()).await;
        client.call(keeps_both.clone()).await.error_code == 25
    })
    .await;
    assert_eq!([client.call(sync).await.error_code, old.beat(&mut client).await], [25, 25]);
    broker.stop().await.unwrap();
}
