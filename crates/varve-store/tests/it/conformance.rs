//! The contract of `ObjectStore`, for the real stores and for the one that the simulation uses.

use bytes::Bytes;
use futures::TryStreamExt;
use std::io::Write;
use std::sync::Arc;
use varve_env::store::{MemoryStores, ObjectStore, StoreErrorKind, StoreUrl, Stores};
use varve_env::{Entropy, SystemClock, SystemEntropy, WallClock};
use varve_store::CloudStores;

async fn listing(store: &dyn ObjectStore, prefix: &str) -> Vec<String> {
    let entries = store.list(prefix).map_ok(|object| format!("{} {}", object.key, object.size_bytes));
    let mut entries: Vec<_> = entries.try_collect().await.unwrap();
    entries.sort();
    entries
}

async fn conforms(stores: &dyn Stores, url: &StoreUrl) {
    let store = stores.open(url).unwrap();
    let digits = Bytes::from_static(b"0123456789");
    assert_eq!(listing(&*store, "").await, [""; 0]);
    assert_eq!(store.get("a/one", 0..1).await.unwrap_err().kind, StoreErrorKind::NotFound);
    assert_eq!(store.get("a/one", 0..0).await.unwrap_err().kind, StoreErrorKind::NotFound);
    store.delete("a/one").await.unwrap();

    store.put("a/one", Bytes::from_static(b"this is replaced")).await.unwrap();
    store.put_verified("a/one", digits.clone()).await.unwrap();
    store.put_verified("a/b/empty", Bytes::new()).await.unwrap();
    store.put_verified("ab/two", digits.slice(..2)).await.unwrap();
    for (range, expected) in
        [(2..5, "234"), (8..20, "89"), (9..u64::MAX, "9"), (10..20, ""), (15..20, ""), (3..3, "")]
    {
        assert_eq!(store.get("a/one", range.clone()).await.unwrap(), expected, "{range:?}");
    }
    assert_eq!(store.get_all("a/one", 10).await.unwrap(), digits);
    assert_eq!(store.get_all("a/one", 9).await.unwrap_err().kind, StoreErrorKind::Corrupt);

    assert_eq!(listing(&*store, "").await, ["a/b/empty 0", "a/one 10", "ab/two 2"]);
    assert_eq!(listing(&*store, "a").await, ["a/b/empty 0", "a/one 10"]);
    assert_eq!(listing(&*stores.open(&url.join("a")).unwrap(), "b").await, ["b/empty 0"]);
    let modified_ms = store.list("ab").try_next().await.unwrap().unwrap().modified_ms;
    assert!(SystemClock.now_unix_ms().abs_diff(modified_ms) < 3_600_000, "{modified_ms}");

    // Exactly one piece of `put_verified`, so that its last read begins at the end.
    store.put_verified("large", vec![7; 8 << 20].into()).await.unwrap();

    for key in ["a/one", "a/b/empty", "ab/two", "large"] {
        store.delete(key).await.unwrap();
    }
    assert_eq!(listing(&*store, "").await, [""; 0]);
}

#[tokio::test]
async fn memory_conforms() {
    conforms(&MemoryStores::new(1, Arc::new(SystemClock)), &"s3://bucket/prefix".parse().unwrap()).await;
}

#[tokio::test]
async fn a_directory_conforms() {
    let directory = tempfile::tempdir().unwrap();
    let url = format!("{}/not yet/100% neü", directory.path().display()).parse().unwrap();
    conforms(&CloudStores::default(), &url).await;
    assert!(directory.path().join("not yet/100% neü").is_dir());
}

/// `VARVE_TEST_S3` is the address of an existing bucket. The credentials are those of the environment.
#[tokio::test]
async fn a_real_bucket_conforms() {
    let Ok(url) = std::env::var("VARVE_TEST_S3") else {
        // `eprintln` would be captured.
        writeln!(std::io::stderr(), "NOT RUN: a real bucket, VARVE_TEST_S3 is not set").unwrap();
        return;
    };
    let url = url.parse::<StoreUrl>().unwrap().join(&format!("test-{:x}", SystemEntropy.next_u64()));
    conforms(&CloudStores::default(), &url).await;
}

#[tokio::test]
async fn a_file_in_place_of_the_directory_is_explained() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let store = CloudStores::default().open(&file.path().to_str().unwrap().parse().unwrap()).unwrap();
    let error = store.put("key", Bytes::new()).await.unwrap_err();
    assert_eq!(error.kind, StoreErrorKind::Invalid, "{error}");
}

#[tokio::test]
async fn other_users_cannot_read_a_directory() {
    use std::os::unix::fs::PermissionsExt;

    let directory = tempfile::tempdir().unwrap();
    let url = format!("{}/store", directory.path().display()).parse().unwrap();
    CloudStores::default().open(&url).unwrap().put("files/key", Bytes::new()).await.unwrap();
    let mode = |path| directory.path().join(path).metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(["store", "store/files", "store/files/key"].map(mode), [0o700, 0o700, 0o600]);
}
