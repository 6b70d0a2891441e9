//! Tests of automatic compaction.

use std::time::Duration;

use althing_etcd_api::etcdserverpb as pb;
use althing_node::Retention;
use tonic::Code;

use crate::{Server, wait_until};

/// Whether revision 2 is still readable.
async fn has_old_revision(server: &Server) -> bool {
    let request = pb::RangeRequest { key: "a".into(), revision: 2, ..Default::default() };
    match server.kv().await.range(request).await {
        Ok(_) => true,
        Err(status) => {
            assert_eq!(status.code(), Code::OutOfRange, "{status}");
            false
        }
    }
}

#[tokio::test]
async fn history_beyond_the_retention_is_compacted() {
    let retention = Retention::Time(Duration::from_secs(1));
    let server = Server::start_with(|settings| settings.retention = retention).await;
    server.put("a", "1").await;
    server.put("a", "2").await;
    wait_until("the compaction", async || !has_old_revision(&server).await).await;
    assert!(server.exists("a").await, "the current value remains");
}

#[tokio::test]
async fn unlimited_retention_keeps_all_history() {
    let server = Server::start_with(|settings| settings.retention = Retention::All).await;
    let brief = Retention::Time(Duration::from_millis(300));
    let other = Server::start_with(|settings| settings.retention = brief).await;
    for server in [&server, &other] {
        server.put("a", "1").await;
        server.put("a", "2").await;
    }
    // The compaction on the other server shows that enough time has passed.
    wait_until("the other compaction", async || !has_old_revision(&other).await).await;
    assert!(has_old_revision(&server).await);
}
