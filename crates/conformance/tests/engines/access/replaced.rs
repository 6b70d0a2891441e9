//! Another store at the same address does not renew the leases of the first.

use std::time::Duration;

use althing_conformance::retry;
use althing_conformance::{Deployment, Proxy, connect, servers};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, mariadb, postgres, redis, zookeeper"]
async fn a_replaced_server_ends_the_lease() {
    let engines: [fn() -> Option<Deployment>; 6] = [
        servers::redis,
        servers::postgres,
        servers::mysql,
        servers::etcd,
        || servers::zookeeper_with(1, ""),
        || Some(servers::althing("raft")),
    ];
    for start in engines {
        let old = start().expect("it is installed");
        let new = start().expect("it is installed");
        let proxy = Proxy::open(&old.addresses()[0]).await;
        // Both stores have the same history, so a lease ID from a counter would exist in both.
        let rival =
            connect(&new.url()).await.lock("lock").acquire().await.expect("the lock is free");
        let lock = connect(&old.url_through(&[proxy.address().to_string()])).await.lock("lock");
        let guard = lock.acquire().lease(Duration::from_secs(3)).await.expect("the lock is free");
        proxy.redirect(&new.addresses()[0]);
        drop(old);
        retry(async || guard.check().err().ok_or_else(|| format!("held on {}", new.url()))).await;
        rival.release().await.expect("the holder in the new store is unaffected");
    }
}
