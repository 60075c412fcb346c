//! What every store must do.

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::join_all;

use crate::{Directory, Listed, Listing, Memory, Store, StoreError};

#[test]
fn memory_keeps_the_contract_without_a_runtime() {
    check(&Memory::default()).now_or_never().unwrap();
}

#[tokio::test]
async fn directory_keeps_the_contract() {
    let root = tempfile::tempdir().unwrap();
    check(&Directory::new(root.path().into())).await;
}

/// Checks an empty store.
pub(super) async fn check(store: &dyn Store) {
    lists_one_level_in_order(store).await;
    cuts_ranges_at_the_end(store).await;
    creates_once(store).await;
    replaces_atomically(store).await;
    refuses_invalid_keys(store).await;
}

async fn lists_one_level_in_order(store: &dyn Store) {
    let keys = ["a/z", "a/b-c/1", "a/b/2", "a/b/deep/3", "a/é +%20&?#", "ab/4", "top"];
    for key in keys {
        store.put(key, key.into()).await.unwrap();
    }
    let listed = |name: &str, size_bytes| Listed { name: name.to_owned(), size_bytes };
    let root = store.list("").await.unwrap();
    assert_eq!(root.objects, [listed("top", 3)]);
    assert_eq!(root.folders, ["a", "ab"]);
    let folder = store.list("a").await.unwrap();
    assert_eq!(folder.objects, [listed("z", 3), listed("é +%20&?#", 12)]);
    assert_eq!(folder.folders, ["b", "b-c"]);
    for absent in ["absent", "top"] {
        assert_eq!(store.list(absent).await.unwrap(), Listing::default());
    }
    for absent in ["absent/key", "a/b"] {
        for range in [0..0, 0..1] {
            assert_eq!(store.get(absent, range).await, Err(StoreError::NotFound { key: absent.to_owned() }));
        }
        store.delete(absent).await.unwrap();
    }
    for key in keys {
        assert_eq!(store.get(key, 0..100).await.unwrap(), key);
        store.delete(key).await.unwrap();
    }
    assert_eq!(store.list("").await.unwrap(), Listing::default());
}

async fn cuts_ranges_at_the_end(store: &dyn Store) {
    store.put("digits", "0123456789".into()).await.unwrap();
    store.put("empty", Bytes::new()).await.unwrap();
    let cases =
        [(0..u64::MAX, "0123456789"), (2..5, "234"), (9..11, "9"), (10..11, ""), (3..3, ""), (1 << 63..u64::MAX, "")];
    for (range, expected) in cases {
        assert_eq!(store.get("empty", range.clone()).await.unwrap(), "");
        let body = store.get("digits", range).await.unwrap();
        assert_eq!(body, expected);
        if !body.is_empty() {
            assert_eq!(body.try_into_mut().unwrap().capacity(), expected.len());
        }
    }
}

async fn creates_once(store: &dyn Store) {
    let seen = join_all((0..8).map(|writer| async move {
        store.create("id", vec![writer].into()).await.unwrap();
        store.get("id", 0..10).await.unwrap()
    }))
    .await;
    store.create("id", "late".into()).await.unwrap();
    assert_eq!(seen, vec![store.get("id", 0..10).await.unwrap(); 8]);
}

async fn replaces_atomically(store: &dyn Store) {
    let old = Bytes::from("old".repeat(10_000));
    let new = Bytes::from("newer".repeat(250_000));
    store.put("large", old.clone()).await.unwrap();
    let reading = async {
        loop {
            let body = store.get("large", 0..u64::MAX).await?;
            if body != old {
                return Ok(body);
            }
        }
    };
    let ((), changed) = tokio::try_join!(store.put("large", new.clone()), reading).unwrap();
    assert!(changed == new);
}

async fn refuses_invalid_keys(store: &dyn Store) {
    for key in ["a/../b", "a//b", "a/", ".incomplete/a", "a\nb"] {
        let invalid = StoreError::InvalidKey { key: key.to_owned() };
        assert_eq!(store.put(key, Bytes::new()).await.unwrap_err(), invalid);
        assert_eq!(store.create(key, Bytes::new()).await.unwrap_err(), invalid);
        assert_eq!(store.get(key, 0..1).await.unwrap_err(), invalid);
        assert_eq!(store.delete(key).await.unwrap_err(), invalid);
        assert_eq!(store.list(key).await.unwrap_err(), invalid);
    }
}

/// Checks that each call but `create` fails with `expected`.
pub(super) async fn assert_fails(store: &dyn Store, expected: &StoreError) {
    assert_eq!(&store.put("a/b", "body".into()).await.unwrap_err(), expected);
    assert_eq!(&store.get("a/b", 0..1).await.unwrap_err(), expected);
    assert_eq!(&store.delete("a/b").await.unwrap_err(), expected);
    assert_eq!(&store.list("a/b").await.unwrap_err(), expected);
}
