//! Moves money between two accounts, so that both balances change or neither: `transfer bank ada bob 30 [HOST:PORT]`.
//! Every account starts with 100.

#![forbid(unsafe_code)]

use std::collections::BTreeMap;
use std::error::Error;

use tidelog_client::{Client, NewTopic, Position, Record};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [topic, from, to, amount, address @ ..] = &arguments[..] else {
        return Err("usage: transfer TOPIC FROM TO AMOUNT [HOST:PORT]".into());
    };
    let amount = i64::from(amount.parse::<u32>()?);
    let client = Client::connect(address.first().map_or("127.0.0.1:7420", String::as_str)).await?;
    let accounts = NewTopic::new(topic).partitions(4).config("cleanup_policy", "compact");
    client.admin().create_topic_if_missing(accounts).await?;

    // Transactions are atomic, but not isolated. So all writers share one id: this producer fences every earlier one,
    // and a later one makes its commit fail.
    let mut producer = client.producer().transactional(format!("{topic}-teller")).build().await?;
    // A read ends at an open transaction, and would miss the balances in it and behind it.
    for partition in 0..client.admin().describe_topic(topic).await?.partitions.len() {
        if !client.admin().open_transactions(topic, partition.try_into()?).await?.is_empty() {
            return Err("another transaction in the topic has not ended yet; try again".into());
        }
    }
    let mut balances = balances(&client, topic).await?;

    let transaction = producer.begin().await?;
    for (account, change) in [(to, amount), (from, -amount)] {
        let balance = balances.entry(account.clone()).or_insert(100);
        *balance += change;
        if *balance < 0 {
            // The credit is sent already, but no consumer will see it.
            transaction.abort().await?;
            println!("aborted: {account} lacks {}", -*balance);
            return Ok(());
        }
        transaction.send(Record::to(topic).key_from(account).json(balance)?).await?;
    }
    transaction.commit().await?;
    println!("committed: {balances:?}");
    Ok(())
}

/// Reads the latest committed balance of each account.
async fn balances(client: &Client, topic: &str) -> Result<BTreeMap<String, i64>, Box<dyn Error>> {
    let mut consumer = client.consumer().replay(topic, Position::Start).build().await?;
    let mut balances = BTreeMap::new();
    while let Some(record) = consumer.next().await.transpose()? {
        let account = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default());
        balances.insert(account.into_owned(), record.json()?);
    }
    Ok(balances)
}
