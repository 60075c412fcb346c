//! A run in which rules remove records, while brokers have wrong clocks and differing configs besides other faults.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tidelog_client::BrokerId;
use tidelog_prove::{Accounts, Books, Clients};
use tokio::time::sleep;

use crate::clock::EPOCH;
use crate::cluster::AnyError;

/// How many records a producer sends to each account. Then it is replaced, and the leaders change.
const SENDS: u32 = 8;

const PAUSE: Duration = Duration::from_millis(400);

/// The time in which the rules apply without faults, before members empty the queues.
const CALM: Duration = Duration::from_secs(4);

/// Runs the clients until the faults are over. To start the faults, it sets `victim` to a broker that is a leader.
pub(crate) async fn run(clients: Clients, brokers: u32, victim: Rc<Cell<Option<u32>>>) -> Result<(), AnyError> {
    let books = Books::new(Arc::clone(&clients.recorder));
    let mut accounts = Accounts::open(&clients.client, &books, 0, 2).await?;
    for (round, leader) in (1..=brokers).cycle().enumerate().take_while(|_| !*clients.over.borrow()) {
        let producer = accounts.producer().await?;
        accounts.lead(&[BrokerId::new(leader)]).await;
        for _ in 0..SENDS {
            accounts.send(&producer, SystemTime::now() + EPOCH);
            sleep(PAUSE).await;
        }
        if round == 0 {
            victim.set(Some(leader));
        }
    }
    sleep(CALM).await;
    accounts.close().await
}
