//! Lost messages, and coordinators that were replaced without noticing.

use std::time::Duration;

use althing::transaction::{Protocol, Transactions};
use althing::{Error, ErrorKind};
use althing_conformance::bank::{Bank, CoordinatorProcess, Decider, transfer};
use althing_conformance::{Proxy, TEST_TIMEOUT, eventually, servers};
use tokio::time::timeout;

/// Crash points C9 and C10: a request to PostgreSQL or its response is lost.
pub(crate) async fn lost_requests_and_responses_are_recovered(mut bank: Bank) {
    let proxy = Proxy::open(&bank.postgres.addresses()[0]).await;
    bank.postgres_url = bank.postgres.url_through(&[proxy.address().to_string()]);
    for (stage, is_committed) in [("a part has begun", false), ("the decision is written", true)] {
        let log = bank.log("network");
        let mut coordinator = CoordinatorProcess::start(&bank, &log, Decider::Log, 1, Some(stage));
        let id = coordinator.wait_until_halted().await;
        if is_committed {
            proxy.mute();
            coordinator.resume();
            // The commit arrives, but its response does not.
            eventually("the transfer is missing", async || bank.has_transfer(&id).await).await;
        } else {
            proxy.stall();
            coordinator.resume();
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        proxy.cut();
        tokio::time::sleep(Duration::from_millis(100)).await;
        proxy.heal();
        println!("{stage}: {}", coordinator.finish().await);
        let transactions = bank.transactions(&log).await;
        bank.settle(&transactions).await;
        bank.audit().await;
        assert_eq!(bank.has_transfer(&id).await, is_committed, "{stage}");
    }
}

/// A recently used connection is reused without a health check. An idle one is checked, because a
/// router may have dropped it.
pub(crate) async fn a_connection_that_died_unnoticed_is_replaced(mut bank: Bank) {
    let proxy = Proxy::open(&bank.postgres.addresses()[0]).await;
    bank.postgres_url = bank.postgres.url_through(&[proxy.address().to_string()]);
    let transactions = bank.transactions(&bank.log("stranded")).await;
    let (postgres, _) = bank.databases().await;
    for is_hanging in [false, true] {
        if is_hanging {
            // Sleep after stranding, because a sweep may have just used the connection.
            proxy.hang_connections();
            tokio::time::sleep(Duration::from_millis(1100)).await;
        }
        let mut transaction = transactions.begin(Protocol::default());
        let id = transaction.id();
        let east = transaction.on(&postgres).await.expect("there is another connection");
        let statement = format!("INSERT INTO journal VALUES ('{id}', 0)");
        let response = timeout(TEST_TIMEOUT, transaction[east].execute(&statement, &[])).await;
        response.expect("the connection is alive").expect("the write succeeds");
        transaction.commit().await.expect("the connection is alive");
        assert!(bank.has_transfer(&id.to_string()).await);
    }
}

/// Cuts the network at each request and response between the coordinator and each database. The
/// reported outcome must match the databases.
pub(crate) async fn the_network_is_lost_at_each_message(mut bank: Bank) {
    let postgres = Proxy::open(&bank.postgres.addresses()[0]).await;
    let mysql = Proxy::open(&bank.mysql.addresses()[0]).await;
    bank.postgres_url = bank.postgres.url_through(&[postgres.address().to_string()]);
    bank.mysql_url = bank.mysql.url_through(&[mysql.address().to_string()]);
    let transactions = &bank.transactions(&bank.log("each message")).await;
    let bank = &bank;
    let (east, west) = &bank.databases().await;
    for decider in [Decider::Log, Decider::Postgres, Decider::MariaDb] {
        for proxy in [&postgres, &mysql] {
            let work = async || {
                let before = bank.audit().await;
                (before, transfer(transactions, (east, west), decider).await)
            };
            let check = async |(before, result): (usize, Result<(), Error>)| {
                bank.settle(transactions).await;
                let after = bank.audit().await;
                println!("{decider:?}: {before}, {after}: {result:?}");
                match result {
                    Ok(()) => assert_eq!(after, before + 1, "a reported commit is missing"),
                    Err(error) if error.kind() == ErrorKind::Unknown => {}
                    Err(error) => {
                        assert_eq!(after, before, "a reported failure was committed: {error}")
                    }
                }
            };
            at_each_message(proxy, transactions, work, check).await;
        }
    }
}

/// Repeats `work`, and cuts the network one message later each time, until it completes without a
/// cut. Passes each result to `check` after the network is restored.
pub(crate) async fn at_each_message<T>(
    proxy: &Proxy,
    transactions: &Transactions,
    work: impl AsyncFn() -> T,
    check: impl AsyncFn(T),
) {
    for messages in 0.. {
        proxy.cut_after(messages);
        let result = tokio::select! {
            result = work() => result,
            () = heal_later(proxy) => unreachable!("`heal_later` never returns"),
        };
        tokio::select! {
            () = proxy.wait_until_cut() => {}
            _ = transactions.wait_idle(TEST_TIMEOUT) => {}
        }
        let is_over = proxy.is_cut_pending();
        proxy.heal();
        check(result).await;
        if is_over {
            assert!(messages > 5, "a commit takes more than {messages} messages");
            return;
        }
    }
}

/// Restores the network shortly after the cut, because the coordinator may be blocked on it.
async fn heal_later(proxy: &Proxy) {
    proxy.wait_until_cut().await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    proxy.heal();
    std::future::pending().await
}

/// Crash point C13: a coordinator is paused after all votes. Another one takes over its log and
/// rolls back the prepared branches. The first one resumes and still acts as the coordinator.
pub(crate) async fn a_paused_coordinator_decides_nothing_after_another_took_over(bank: Bank) {
    let cluster = servers::althing("raft");
    let log = format!("{}/bank", cluster.url());
    let mut first =
        CoordinatorProcess::start(&bank, &log, Decider::Log, 1, Some("all are prepared"));
    let id = first.wait_until_halted().await;
    assert_eq!(bank.prepared().await.len(), 2);
    let second = bank.transactions(&log).await;
    bank.settle(&second).await;
    first.resume();
    // The old coordinator keeps trying, without effect.
    tokio::time::sleep(Duration::from_millis(300)).await;
    println!("the first one: {}", first.finish().await);
    bank.settle(&second).await;
    assert!(!bank.has_transfer(&id).await, "it was rolled back before");
    assert_eq!(bank.audit().await, 0);
    let (postgres, mysql) = bank.databases().await;
    let moved = transfer(&second, (&postgres, &mysql), Decider::Log).await;
    moved.unwrap_or_else(|error| panic!("{error}"));
    assert!(second.wait_idle(TEST_TIMEOUT).await);
    assert_eq!(bank.audit().await, 1);

    // The reverse case: the successor completes a decision that its predecessor has logged.
    drop(second);
    let stage = Some("the decision is written");
    let mut third = CoordinatorProcess::start(&bank, &log, Decider::Log, 1, stage);
    let id = third.wait_until_halted().await;
    let fourth = bank.transactions(&log).await;
    bank.settle(&fourth).await;
    assert!(bank.has_transfer(&id).await, "it was committed before");
    third.kill();
    bank.audit().await;
    let own = fourth.outcome(id.parse().expect("a name")).await.expect("all databases respond");
    assert_eq!(own, althing::transaction::Outcome::Committed);
    let foreign = bank.transactions(&bank.log("other")).await;
    let refused = foreign.outcome(id.parse().expect("a name")).await.expect_err("not its own");
    assert_eq!(refused.kind(), ErrorKind::Input);
}
