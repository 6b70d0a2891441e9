//! Tests of the Lock and Election services.

use std::time::Duration;

use althing_etcd_api::{etcdserverpb, v3electionpb as election, v3lockpb as lock};
use election::election_client::ElectionClient;
use lock::lock_client::LockClient;
use tonic::Code;

use crate::{Server, wait_until, within_timeout};

async fn lock(server: &Server, name: &str, lease: i64) -> Result<String, tonic::Status> {
    let mut client = LockClient::new(server.channel().await);
    let request = lock::LockRequest { name: name.to_owned().into(), lease };
    let key = client.lock(request).await?.into_inner().key;
    Ok(String::from_utf8(key.to_vec()).expect("names are text here"))
}

async fn unlock(server: &Server, key: &str) {
    let mut client = LockClient::new(server.channel().await);
    let request = lock::UnlockRequest { key: key.to_owned().into() };
    client.unlock(request).await.expect("the call succeeds");
}

/// Returns the create revision of a lock key, which is the holder's fencing token.
async fn token(server: &Server, key: &str) -> i64 {
    let request = etcdserverpb::RangeRequest { key: key.to_owned().into(), ..Default::default() };
    let found = server.kv().await.range(request).await.expect("the read succeeds").into_inner();
    found.kvs.first().expect("the key is there").create_revision
}

impl Server {
    /// Returns the version of a key, or zero if it does not exist.
    async fn version(&self, key: &str) -> i64 {
        let request =
            etcdserverpb::RangeRequest { key: key.to_owned().into(), ..Default::default() };
        let found = self.kv().await.range(request).await.expect("the read succeeds").into_inner();
        found.kvs.first().map_or(0, |kv| kv.version)
    }
}

async fn wait_for_queue_length(server: &Server, name: &str, count: i64) {
    let key: etcdserverpb::RangeRequest = etcdserverpb::RangeRequest {
        key: format!("{name}/").into(),
        range_end: format!("{name}0").into(),
        ..Default::default()
    };
    wait_until("the queue length", async || {
        let found = server.kv().await.range(key.clone()).await.expect("the read succeeds");
        found.into_inner().count == count
    })
    .await;
}

#[tokio::test]
async fn first_come_first_served_with_growing_tokens() {
    let server = std::sync::Arc::new(Server::start().await);
    let mut taken = Vec::new();
    let (tell, mut received) = tokio::sync::mpsc::unbounded_channel();
    for number in 0..5 {
        let lease = server.grant(300).await;
        let server_ = std::sync::Arc::clone(&server);
        let tell = tell.clone();
        taken.push(tokio::spawn(async move {
            let key = lock(&server_, "l", lease).await.expect("the lock is acquired");
            tell.send((number, token(&server_, &key).await)).expect("the test listens");
            unlock(&server_, &key).await;
        }));
        // Start the next client only after this one has entered the queue or finished.
        let stands = format!("l/{lease:x}");
        wait_until("the queue entry", async || {
            server.exists(&stands).await || taken.last().is_some_and(|task| task.is_finished())
        })
        .await;
    }
    let mut last = 0;
    for number in 0..5 {
        let (who, token) =
            within_timeout("the next one", received.recv()).await.expect("five of them");
        assert_eq!(who, number);
        assert!(token > last, "{token} after {last}");
        last = token;
    }
}

#[tokio::test]
async fn a_holder_whose_lease_ends_loses_the_lock_to_the_next() {
    let server = Server::start().await;
    let dead = server.grant(300).await;
    let alive = server.grant(300).await;
    let first = lock(&server, "l", dead).await.expect("it is free");
    let second = async { lock(&server, "l", alive).await.expect("its turn comes") };
    let ((), second) = tokio::join!(
        async {
            wait_for_queue_length(&server, "l", 2).await;
            server.revoke(dead).await;
        },
        within_timeout("the lock", second)
    );
    assert!(!server.exists(&first).await);
    assert_eq!(second, format!("l/{alive:x}"));
}

#[tokio::test]
async fn a_waiter_whose_lease_ends_gets_an_error_and_not_the_lock() {
    let server = Server::start().await;
    let holder = server.grant(300).await;
    let waiter = server.grant(300).await;
    let key = lock(&server, "l", holder).await.expect("it is free");
    let waits = async { lock(&server, "l", waiter).await };
    let ((), outcome) = tokio::join!(
        async {
            wait_for_queue_length(&server, "l", 2).await;
            server.revoke(waiter).await;
        },
        within_timeout("a response", waits)
    );
    assert_eq!(outcome.expect_err("its lease has ended").code(), Code::FailedPrecondition);
    assert!(server.exists(&key).await, "the holder has lost nothing");
}

#[tokio::test]
async fn a_cancelled_waiter_leaves_the_queue() {
    let server = Server::start().await;
    let holder = server.grant(300).await;
    let waiter = server.grant(300).await;
    let key = lock(&server, "l", holder).await.expect("it is free");
    {
        let waits = lock(&server, "l", waiter);
        tokio::select! {
            _ = waits => panic!("it is taken"),
            () = wait_for_queue_length(&server, "l", 2) => {}
        }
    }
    wait_for_queue_length(&server, "l", 1).await;
    assert!(server.exists(&key).await);
}

#[tokio::test]
async fn a_shutdown_removes_waiters_from_the_queue() {
    let server =
        Server::start_with(|settings| settings.limits.shutdown_grace = Duration::from_secs(60))
            .await;
    let holder = server.grant(300).await;
    let waiter = server.grant(300).await;
    lock(&server, "l", holder).await.expect("it is free");
    let mut client = LockClient::new(server.channel().await);
    let request = lock::LockRequest { name: "l".into(), lease: waiter };
    let waits = tokio::spawn(async move { client.lock(request).await });
    wait_for_queue_length(&server, "l", 2).await;
    let server = server.restart().await;
    let refused = waits.await.expect("no panic").expect_err("the lock is held");
    assert_eq!(refused.code(), Code::Unavailable, "{refused}");
    assert_eq!(server.version(&format!("l/{waiter:x}")).await, 0, "the waiter is still queued");
    server.stop().await;
}

#[tokio::test]
async fn locking_again_with_the_same_lease_keeps_the_token() {
    let server = Server::start().await;
    let lease = server.grant(300).await;
    let key = lock(&server, "l", lease).await.expect("it is free");
    let before = token(&server, &key).await;
    assert_eq!(lock(&server, "l", lease).await.expect("the same lease holds the lock"), key);
    assert_eq!(token(&server, &key).await, before);
    let absent = lock(&server, "l", 12345).await.expect_err("there is no such lease");
    assert_eq!(absent.code(), Code::NotFound);
}

#[tokio::test]
async fn cancellation_at_any_moment_leaves_no_queue_entry() {
    let server = Server::start().await;
    let holder = server.grant(300).await;
    let key = lock(&server, "l", holder).await.expect("it is free");
    for round in 0..40 {
        let lease = server.grant(300).await;
        let timeout = Duration::from_micros(300 + 100 * round);
        let waited = tokio::time::timeout(timeout, lock(&server, "l", lease)).await;
        assert!(waited.is_err(), "it is held by another");
    }
    // Cancelled requests can stay in the queue briefly.
    wait_for_queue_length(&server, "l", 1).await;
    assert!(server.exists(&key).await);
}

#[tokio::test]
async fn cancelling_a_repeated_request_keeps_the_lock() {
    let server = Server::start().await;
    let lease = server.grant(300).await;
    let key = lock(&server, "l", lease).await.expect("it is free");
    let created = token(&server, &key).await;
    for round in 0..40 {
        let timeout = Duration::from_micros(300 + 100 * round);
        let _ = tokio::time::timeout(timeout, lock(&server, "l", lease)).await;
        server.put("in between", "").await;
        assert_eq!(token(&server, &key).await, created, "round {round}");
    }
}

#[tokio::test]
async fn cancelling_both_requests_of_a_waiter_removes_its_entry() {
    let server = Server::start().await;
    let holder = server.grant(300).await;
    let waiter = server.grant(300).await;
    let key = lock(&server, "l", holder).await.expect("it is free");
    {
        let first = lock(&server, "l", waiter);
        let second = lock(&server, "l", waiter);
        let asked = async {
            wait_for_queue_length(&server, "l", 2).await;
            let stands = format!("l/{waiter:x}");
            wait_until("the second time", async || server.version(&stands).await == 2).await;
        };
        tokio::select! {
            _ = first => panic!("it is taken"),
            _ = second => panic!("it is taken"),
            () = asked => {}
        }
    }
    wait_for_queue_length(&server, "l", 1).await;
    assert!(server.exists(&key).await);
}

#[tokio::test]
async fn a_lock_without_a_lease_is_held_for_a_minute() {
    let server = Server::start().await;
    let key = lock(&server, "l", 0).await.expect("it is free");
    let lease = i64::from_str_radix(key.strip_prefix("l/").expect("its name"), 16);
    let request = etcdserverpb::LeaseTimeToLiveRequest { id: lease.expect("in hex"), keys: false };
    let time = server.lease().await.lease_time_to_live(request).await.expect("the call succeeds");
    assert_eq!(time.into_inner().granted_ttl, 60);
}

#[tokio::test]
async fn a_leader_is_elected_proclaims_and_resigns() {
    let server = Server::start().await;
    let mut client = ElectionClient::new(server.channel().await);
    let asked = election::LeaderRequest { name: "e".into() };
    let no_leader = client.leader(asked.clone()).await.expect_err("there is no candidate");
    assert_eq!(no_leader.message(), "election: no leader");

    let mut observer = ElectionClient::new(server.channel().await);
    let observed = observer.observe(asked.clone()).await.expect("the call succeeds");
    let mut observed = observed.into_inner();
    let mut said = async || {
        let response = within_timeout("a leader", observed.message()).await.expect("no error");
        let kv = response.expect("the stream goes on").kv.expect("a leader");
        String::from_utf8(kv.value.to_vec()).expect("it is text")
    };

    let lease = server.grant(300).await;
    let request = election::CampaignRequest { name: "e".into(), lease, value: "one".into() };
    let won = client.campaign(request).await.expect("there is no other candidate").into_inner();
    let leader = won.leader.expect("a leadership");
    assert_eq!((leader.key.as_ref(), leader.lease), (format!("e/{lease:x}").as_bytes(), lease));
    assert_eq!(token(&server, &format!("e/{lease:x}")).await, leader.rev);
    assert_eq!(said().await, "one");

    let proclaim = election::ProclaimRequest { leader: Some(leader.clone()), value: "two".into() };
    client.proclaim(proclaim.clone()).await.expect("it is the leader");
    assert_eq!(said().await, "two");
    let found = client.leader(asked.clone()).await.expect("there is a leader").into_inner();
    assert_eq!(found.kv.expect("a leader").value.as_ref(), b"two");

    let resign = election::ResignRequest { leader: Some(leader) };
    client.resign(resign.clone()).await.expect("it is the leader");
    client.resign(resign).await.expect("resigning twice succeeds");
    assert_eq!(client.leader(asked).await.expect_err("there is no leader").code(), Code::Unknown);
    let late = client.proclaim(proclaim).await.expect_err("it has resigned");
    assert_eq!(late.message(), "election: not leader");
}
