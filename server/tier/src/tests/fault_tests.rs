//! An S3 server that refuses, hangs, or answers wrongly. Time is paused.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use object_store::client::{HttpResponse, HttpResponseBody};
use tokio::time::Instant;

use super::contract_tests::assert_fails;
use super::scripted::{ENDPOINT, Scripted, refusal, response};
use crate::progress::PATIENCE;
use crate::{Store, StoreError};

fn unexpected(cause: &str) -> StoreError {
    StoreError::UnexpectedResponse { endpoint: ENDPOINT.into(), cause: cause.into() }
}

/// Replaces the body by `length` bytes, with a pause before each.
fn trickling(response: HttpResponse, length: usize, pause_s: u64) -> HttpResponse {
    let frames = stream::iter(0..length).then(move |_| async move {
        tokio::time::sleep(Duration::from_secs(pause_s)).await;
        Ok(Frame::data(Bytes::from("x")))
    });
    response.map(|_| HttpResponseBody::new(StreamBody::new(frames)))
}

fn page(content: &str) -> HttpResponse {
    response(200, &format!("<ListBucketResult>{content}</ListBucketResult>"))
}

/// Regression: a bucket with Object Lock refused every upload.
#[tokio::test(start_paused = true)]
async fn upload_has_a_checksum() {
    let network = Scripted::new([response(200, "")]);
    network.store().put("a/b", Bytes::from("abc")).await.unwrap();
    let sha256_of_abc = "ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0=";
    assert_eq!(network.requests()[0].headers()["x-amz-checksum-sha256"], sha256_of_abc);
}

#[tokio::test(start_paused = true)]
async fn refusals_name_their_cause_and_are_not_repeated() {
    let cases = [
        (403, "AccessDenied", StoreError::AccessDenied { path: "s3://tier/cold/a/b".into() }),
        (403, "RequestTimeTooSkewed", StoreError::ClockSkew),
        (403, "InvalidObjectState", StoreError::Archived { key: "a/b".into() }),
        (400, "ExpiredToken", StoreError::WrongCredentials { cause: "the session token has expired" }),
        (301, "PermanentRedirect", StoreError::WrongRegion { region: "us-east-1".into(), expected: None }),
        (507, "XMinioStorageFull", StoreError::Full),
        (400, "Unheard", unexpected("status 400 Bad Request (Unheard)")),
        (404, "", unexpected("status 404 Not Found")),
    ];
    for (status, code, expected) in cases {
        assert_fails(&Scripted::new((0..4).map(|_| refusal(status, code))).store(), &expected).await;
    }
}

#[tokio::test(start_paused = true)]
async fn throttled_request_is_repeated_for_a_while() {
    let network = Scripted::new((0..10).map(|_| refusal(503, "SlowDown")).chain([response(200, "")]));
    let store = network.store();
    assert_eq!(store.put("key", "body".into()).await, Err(StoreError::Throttled));
    assert_eq!(store.put("key", "body".into()).await, Ok(()));
    assert_eq!(network.requests()[10].body().content_length(), 4);
}

#[tokio::test(start_paused = true)]
async fn no_retry_starts_after_30_seconds() {
    let network = Scripted::new((0..10).map(|_| trickling(response(429, ""), 1, 20)));
    assert_eq!(network.store().delete("key").await, Err(StoreError::Throttled));
    assert_eq!(network.requests().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn silent_server_times_out() {
    let started = Instant::now();
    assert_fails(&Scripted::new([]).store(), &StoreError::TimedOut { place: ENDPOINT.into() }).await;
    assert_eq!(started.elapsed(), 4 * PATIENCE);
}

#[tokio::test(start_paused = true)]
async fn download_may_be_slow_but_must_progress_and_fit_its_range() {
    let download = async |length, pause_s| {
        let mut partial = response(206, "xxx");
        partial.headers_mut().insert("content-range", "bytes 0-2/10".parse().unwrap());
        Scripted::new([trickling(partial, length, pause_s)]).store().get("key", 0..3).await
    };
    assert_eq!(download(3, 29).await.unwrap(), "xxx");
    assert_eq!(download(3, 31).await, Err(StoreError::TimedOut { place: ENDPOINT.into() }));
    assert!(matches!(download(2, 0).await, Err(StoreError::UnexpectedResponse { .. })));
    assert_eq!(download(1000, 0).await, Err(unexpected("the body is too large")));
}

#[tokio::test(start_paused = true)]
async fn web_page_is_neither_an_object_nor_a_listing() {
    let store = Scripted::new((0..2).map(|_| response(200, "<html></html>"))).store();
    assert_eq!(store.get("key", 0..100).await, Err(unexpected("the server ignores the range of a request")));
    assert_eq!(store.list("").await, Err(unexpected("the body is no listing of a bucket")));
}

#[tokio::test(start_paused = true)]
async fn listing_joins_its_pages_and_skips_the_marker_of_the_folder() {
    let object = |name| {
        format!(
            "<Contents><Key>cold/a/{name}</Key><Size>1</Size><LastModified>2020-01-01T00:00:00Z</LastModified></Contents>"
        )
    };
    let first = format!("{}{}<NextContinuationToken>next</NextContinuationToken>", object(""), object("1"));
    let network = Scripted::new([page(&first), refusal(500, "InternalError"), page(&object("2"))]);
    let listing = network.store().list("a").await.unwrap();
    assert_eq!(listing.objects.iter().map(|object| &object.name).collect::<Vec<_>>(), ["1", "2"]);
    assert!(network.requests()[2].uri().to_string().contains("continuation-token=next"));
}

#[tokio::test(start_paused = true)]
async fn create_survives_a_conflict_and_a_server_without_conditions() {
    let conflict = [refusal(404, "NoSuchKey"), refusal(409, "ConditionalRequestConflict"), response(412, "")];
    let unsupported = [refusal(404, "NoSuchKey"), refusal(501, "NotImplemented"), response(200, "")];
    for (responses, is_conditional) in [(conflict, true), (unsupported, false)] {
        let network = Scripted::new(responses);
        network.store().create("store", "id".into()).await.unwrap();
        assert_eq!(network.requests()[2].headers().contains_key("if-none-match"), is_conditional);
    }
}
