//! The exchanges, queues, bindings, policies and connections of AMQP clients, as tables.

use serde_json::{Value, json};
use tidelog_amqp::listing::{Listed, ListedConnection, ListedPolicy, Listing};
use tidelog_client::{Client, IsolationLevel, OutOfRange, Position};
use tidelog_proto::security::AMQP_TOPIC;
use tidelog_proto::text::Timestamp;
use tokio::time::{Duration, timeout};

use super::error::RequestError;
use super::offsets::Place;
use super::partitions::offset_at;

/// How long the next record may take. A consumer would wait for a leader without end.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The cells of a row, and the same as JSON. Both hold the text of clients, unescaped.
pub type Row = ([String; 6], Value);

/// Reads the rows of the exchanges, the queues and the bindings. A cluster that has never served AMQP has none.
///
/// # Errors
/// The caller may not read the topic `__amqp`, or it has no leader.
pub async fn tables(client: &Client) -> Result<[Vec<Row>; 3], RequestError> {
    let mut tables = Default::default();
    for listed in listing(client).await?.all() {
        add_rows(listed, &mut tables);
    }
    Ok(tables)
}

/// Reads the rows of the policies. Fails like [`tables`].
pub async fn policies(client: &Client) -> Result<Vec<Row>, RequestError> {
    Ok(listing(client).await?.policies().into_iter().map(policy_row).collect())
}

/// Reads the rows of the connections of all brokers. Fails like [`tables`].
pub async fn connections(client: &Client) -> Result<Vec<Row>, RequestError> {
    Ok(listing(client).await?.connections().into_iter().map(connection_row).collect())
}

/// Reads the topology. Fails like [`tables`].
pub async fn listing(client: &Client) -> Result<Listing, RequestError> {
    match client.admin().describe_topic(AMQP_TOPIC).await.map_err(RequestError::from) {
        Err(RequestError::UnknownTopic(_)) => return Ok(Default::default()),
        described => drop(described?),
    }
    let end = offset_at(&client.admin(), (AMQP_TOPIC, 0), Place::End, IsolationLevel::ReadCommitted).await?;
    let builder = client.consumer().out_of_range(OutOfRange::Earliest);
    let mut consumer = builder.assign_until(AMQP_TOPIC, 0, Position::Start, end).build().await?;
    let mut listing = Listing::default();
    while let Some(record) = timeout(READ_TIMEOUT, consumer.next()).await.map_err(|_| RequestError::NoLeader(0))? {
        listing.apply(&record?);
    }
    Ok(listing)
}

fn add_rows(listed: Listed, [exchanges, queues, bindings]: &mut [Vec<Row>; 3]) {
    let Listed { virtual_host, name, native, flags, arguments, .. } = listed;
    let kind = if listed.exchange_type.is_some() { "exchange" } else { "queue" };
    let parsed = |arguments: &str| arguments.parse::<Value>().unwrap_or_default();
    for it in listed.bindings {
        let object = json!({
            "type": "binding",
            "virtual_host": virtual_host,
            "exchange": it.exchange,
            "key": it.key,
            "destination_type": kind,
            "destination": name,
            "arguments": parsed(&it.arguments),
        });
        bindings.push(([virtual_host.clone(), it.exchange, it.key, kind.into(), name.clone(), it.arguments], object));
    }
    let mut object = json!({
        "type": kind,
        "virtual_host": virtual_host,
        kind: name,
        "native_name": native,
        "flags": flags,
        "policy": listed.policy,
        "operator_policy": listed.operator_policy,
        "arguments": parsed(&arguments),
    });
    let (table, detail) = if let Some(exchange_type) = listed.exchange_type {
        object["exchange_type"] = json!(exchange_type);
        (exchanges, exchange_type)
    } else if let Some(broker) = listed.broker_id {
        // Only its own broker knows the consumers of an exclusive queue.
        (object["broker"], object["consumers"]) = (json!(broker), Value::Null);
        (queues, format!("on broker {broker}"))
    } else {
        let consumers = listed.consumers.iter().map(|(tag, broker)| json!({ "tag": tag, "broker": broker }));
        (object["broker"], object["consumers"]) = (Value::Null, consumers.collect());
        (queues, listed.consumers.len().to_string())
    };
    let mut flags: Vec<String> = flags.into_iter().map(str::to_owned).collect();
    flags.extend(listed.policy.map(|name| format!("policy={name}")));
    flags.extend(listed.operator_policy.map(|name| format!("operator-policy={name}")));
    table.push(([virtual_host, name, native, detail, flags.join(","), arguments], object));
}

fn policy_row(policy: ListedPolicy) -> Row {
    let ListedPolicy { virtual_host, name, is_operator, pattern, apply_to, priority, definition } = policy;
    let object = json!({
        "type": "policy",
        "virtual_host": virtual_host,
        "policy": name,
        "operator": is_operator,
        "pattern": pattern,
        "apply_to": apply_to,
        "priority": priority,
        "definition": definition,
    });
    let name = if is_operator { format!("{name} (operator)") } else { name };
    ([virtual_host, name, pattern, apply_to, priority.to_string(), definition.to_string()], object)
}

fn connection_row(connection: ListedConnection) -> Row {
    let ListedConnection { virtual_host, id, user, client, address, is_encrypted, broker_id, connected_ms } =
        connection;
    let object = json!({
        "type": "connection",
        "virtual_host": virtual_host,
        "id": id,
        "user": user,
        "client": client,
        "address": address,
        "tls": is_encrypted,
        "broker": broker_id,
        "connected_ms": connected_ms,
    });
    let client = format!("{client} at {address}");
    let since = Timestamp(connected_ms).to_string();
    ([virtual_host, id, user.unwrap_or_default(), client, broker_id.to_string(), since], object)
}
