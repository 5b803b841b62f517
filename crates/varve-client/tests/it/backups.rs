//! Calls for which servers use a store.

use tokio::sync::Notify;
use varve_client::admin::Progress;
use varve_types::Reason;

use crate::fake::FakeCluster;
use crate::{connect, within};

#[tokio::test]
async fn a_backup_continues_on_another_server() {
    let mut cluster = FakeCluster::start(2, 1).await;
    let client = connect(&cluster).await;
    let reported = Notify::new();
    let report = |progress: Progress| {
        assert_eq!(progress.bytes_done, 1);
        reported.notify_one();
    };
    let backup = client.admin().on_progress(&report).create_backup("/backups");
    let kill = async {
        reported.notified().await;
        let server = cluster.state().backup_servers[0];
        cluster.kill(server).await;
    };
    let (created, ()) = within(async { tokio::join!(backup, kill) }).await;
    assert_eq!(created.expect("the other server finishes it").uploaded_bytes, 2);
}

#[tokio::test]
async fn an_unavailable_store_is_not_tried_again() {
    let cluster = FakeCluster::start(2, 1).await;
    let client = connect(&cluster).await;
    let created = within(client.admin().create_backup("down")).await;
    assert_eq!(created.expect_err("the store is down").reason(), Some(Reason::StoreUnavailable));
    let listed = within(client.admin().list_backups("down")).await;
    assert_eq!(listed.expect_err("the store is down").reason(), Some(Reason::StoreUnavailable));
    assert_eq!(cluster.state().backup_servers.len(), 2);
}
