//! Sends invalid, oversized and malicious input to every call of a broker. Each test case is a row of one table.
//!
//! Each row defines a request and its expected result. After each row, the broker must still serve a valid produce and
//! fetch, and must have stored no refused data. After all rows, the process must have as many descriptors as before,
//! and use about as much memory.
//!
//! - `row.rs`, `seen.rs`: a row, and the possible results
//! - `host.rs`: the broker under attack, and the checks after each row
//! - `names.rs`: invalid topics and partitions in each call that takes one
//! - `amounts.rs`: too many elements, too many bytes
//! - `batches.rs`, `sequences.rs`: record batches, and the sequence numbers of idempotent producers
//! - `produce.rs`, `fetch.rs`, `lookups.rs`, `administration.rs`: other rules of each call
//! - `streams.rs`: streams and connections that are opened and abandoned
//! - `wire.rs`: bytes that no client sends
//! - `peers.rs`: messages of a client that claims to be a broker
//! - `http_port.rs`: the HTTP port

mod administration;
mod amounts;
mod batches;
mod fetch;
mod host;
mod http_port;
mod lookups;
mod names;
mod peers;
mod produce;
mod row;
mod seen;
mod sequences;
mod streams;
mod wire;

use std::panic::AssertUnwindSafe;

use futures_util::FutureExt;

use host::{Host, Resources};
use row::Row;
use seen::Seen;

use crate::running::PATIENCE;

/// The maximum memory growth after all test cases. The largest case sends a decompression bomb of 65 MiB, and the
/// allocator keeps some of that memory. If every case leaked a message of the maximum size, the growth would exceed
/// this limit.
const GROWTH_BYTES_MAX: u64 = 192 * 1024 * 1024;

/// The minimum number of test cases that the table must have.
const ROWS_MIN: usize = 300;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `just slow` runs it"]
async fn every_row_has_its_expected_result_and_leaks_nothing() {
    let rows = table();
    assert!(rows.len() >= ROWS_MIN, "{} rows", rows.len());
    let host = Host::start().await;
    host.check("before all rows").await;
    let before = Resources::of_this_process(&host);
    let mut wrong = Vec::new();
    for Row { says, must, sent } in rows {
        match unharmed(async { sent(&host).await.unwrap_or_else(Seen::from) }).await {
            Some(seen) if seen == must => {}
            Some(seen) => wrong.push(format!("{says}:\n    expected {must:?}\n    found {seen:?}")),
            None => wrong.push(format!("{says}: timed out, or had an unknown result")),
        }
        if unharmed(host.check(&says)).await.is_none() {
            wrong.push(format!("{says}: the broker failed the checks after the row"));
        }
    }
    assert!(wrong.is_empty(), "{} rows had another result:\n{}", wrong.len(), wrong.join("\n"));
    host.wait_for_connections(before.connections).await;
    let after = Resources::of_this_process(&host);
    let growth = after.resident_bytes.saturating_sub(before.resident_bytes);
    assert!(growth <= GROWTH_BYTES_MAX, "memory grew by {growth} bytes");
    host.stop().await;
}

/// Runs a test case or a check. Returns `None` if it panics or times out, so that the remaining cases still run.
async fn unharmed<T>(tried: impl Future<Output = T>) -> Option<T> {
    let tried = AssertUnwindSafe(tried).catch_unwind();
    tokio::time::timeout(PATIENCE, tried).await.ok()?.ok()
}

/// Returns all test cases.
fn table() -> Vec<Row> {
    [
        names::rows(),
        amounts::rows(),
        batches::rows(),
        sequences::rows(),
        produce::rows(),
        fetch::rows(),
        lookups::rows(),
        administration::rows(),
        streams::rows(),
        wire::rows(),
        peers::rows(),
    ]
    .into_iter()
    .flatten()
    .collect()
}
