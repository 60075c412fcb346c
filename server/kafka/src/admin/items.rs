//! Requests of administration that list topics, partitions or resources.
//!
//! A call of gRPC fails as a whole if it has too many items or a duplicate. Kafka has a result for each item, and its
//! clients do not split their requests. So a request is served in several calls.

use std::collections::BTreeMap;

use tidelog_broker::cluster::checks::ITEMS_MAX;
use tidelog_broker::reply_error::CallError;
use tidelog_proto::error_code::ErrorCode;

use crate::failure::Failure;

/// Fails all items that share their key with another one.
pub(super) fn distinct<K: Ord, I>(items: Vec<(K, Result<I, Failure>)>) -> Vec<Result<I, Failure>> {
    let mut counts = BTreeMap::<&K, usize>::new();
    items.iter().for_each(|(key, _)| *counts.entry(key).or_default() += 1);
    let repeated = Vec::from_iter(items.iter().map(|(key, _)| counts[key] > 1));
    let duplicate = || Failure::new(ErrorCode::InvalidRequest, "the request names this item more than once");
    let checked = |((_, item), is_repeated)| if is_repeated { Err(duplicate()) } else { item };
    items.into_iter().zip(repeated).map(checked).collect()
}

/// Passes the items to `serve` in portions, and returns their results in order. An item that is `Err` has its result
/// already. If a call fails as a whole, each of its items gets that error.
pub(super) async fn serve_each<I, T, F>(
    items: Vec<Result<I, Failure>>,
    serve: impl Fn(Vec<I>) -> F,
) -> Vec<Result<T, Failure>>
where
    F: Future<Output = Result<Vec<T>, CallError>>,
{
    let (mut results, mut items) = (Vec::with_capacity(items.len()), items.into_iter().peekable());
    while items.peek().is_some() {
        let mut asked = Vec::new();
        let places = Vec::from_iter(items.by_ref().take(ITEMS_MAX).map(|item| item.map(|item| asked.push(item))));
        let served = if asked.is_empty() { Ok(Vec::new()) } else { serve(asked).await };
        let (served, failure) = match served {
            Ok(served) => (served, Failure { code: -1, message: None }),
            Err(status) => (Vec::new(), status.into()),
        };
        let mut served = served.into_iter();
        results
            .extend(places.into_iter().map(|place| place.and_then(|()| served.next().ok_or_else(|| failure.clone()))));
        // A call that only reads or validates never waits.
        tokio::task::yield_now().await;
    }
    results
}
