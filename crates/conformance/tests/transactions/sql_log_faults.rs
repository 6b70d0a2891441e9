//! A SQL log whose server fails, refuses or has unusual settings.

use std::time::Duration;

use althing::ErrorKind;
use althing::transaction::{InDoubtReason, Outcome, Protocol, Transactions};
use althing_conformance::bank::{Bank, CoordinatorProcess, Decider, retry};
use althing_conformance::{Proxy, eventually, servers};
use futures_util::future::join_all;

use crate::sql_log::{SqlLog, begin, commit};

pub(crate) async fn a_lost_response_is_never_reported_as_an_abort(bank: Bank) {
    for log in SqlLog::both("lost") {
        let server = log.server(&bank);
        let proxy = Proxy::open(&server.addresses()[0]).await;
        let url = log.url_on(&server.url_through(&[proxy.address().to_string()]), 3600);
        let other = bank.transactions(&log.url(&bank)).await;
        for is_taken_over in [false, true] {
            let manager = bank.transactions(&url).await;
            let transaction = begin(&manager, &bank.databases().await, Protocol::TwoPhase).await;
            let id = transaction.id();
            let is_logged = async || log.ids(&bank, "commit").await.contains(&id.to_string());
            proxy.mute();
            let committing = tokio::spawn(transaction.commit());
            eventually("the decision does not arrive", is_logged).await;
            proxy.cut();
            if is_taken_over {
                log.expire_leases(&bank).await;
                bank.settle(&other).await;
                eventually("the decision stays", async || !is_logged().await).await;
            }
            // The proxy needs a moment to close its connections.
            tokio::time::sleep(Duration::from_millis(100)).await;
            proxy.heal();
            let error = committing.await.expect("no panic").err().map(|error| error.kind());
            assert_eq!(error, is_taken_over.then_some(ErrorKind::Unknown));
            assert_eq!(retry(async || manager.outcome(id).await).await, Outcome::Committed);
            bank.settle(&manager).await;
        }
    }
    assert_eq!(bank.audit().await, 4);
}

pub(crate) async fn a_decision_survives_relaxed_server_defaults(bank: Bank) {
    let postgres = servers::postgres_with(&[
        "synchronous_commit=off",
        "wal_writer_delay=10s",
        "default_transaction_isolation=serializable",
    ]);
    let mysql = servers::mysql_with(&["--autocommit=0", "--completion-type=CHAIN"]);
    for mut server in [postgres, mysql].map(|server| server.expect("it is installed")) {
        let url = format!("{}?lease_seconds=1", server.url());
        let stage = Some("the decision is written");
        let mut coordinator = CoordinatorProcess::start(&bank, &url, Decider::Log, 1, stage);
        let id = coordinator.wait_until_halted().await;
        coordinator.kill();
        server.nodes()[0].kill();
        server.nodes()[0].start();
        retry(async || Transactions::with_log(&url).open().await).await;
        bank.settle(&bank.transactions(&url).await).await;
        assert!(bank.has_transfer(&id).await, "the server has lost the decision");
        bank.audit().await;
    }
}

/// Crash point C14.
pub(crate) async fn a_dropped_log_presumes_no_abort(bank: Bank) {
    let databases = &bank.databases().await;
    for log in SqlLog::both("dropped") {
        let url = log.url(&bank);
        let old = bank.transactions(&url).await;
        let stage = Some("the decision is written");
        let mut coordinator = CoordinatorProcess::start(&bank, &url, Decider::Log, 1, stage);
        let id = coordinator.wait_until_halted().await.parse().expect("an ID");
        coordinator.kill();
        let is_useless = async || {
            old.sweep().await.expect_err("the log is gone");
            old.outcome(id).await.expect_err("the log is gone");
            // The second transaction would have a new run, if the log admitted one.
            for _ in 0..2 {
                let refused = begin(&old, databases, Protocol::TwoPhase).await.commit().await;
                assert_eq!(refused.expect_err("the log is gone").kind(), ErrorKind::Aborted);
            }
        };
        let is_foreign_to = async |url: &str| {
            let report = bank.transactions(url).await.sweep().await.expect("a sweep");
            let reasons = Vec::from_iter(report.doubts.iter().map(|doubt| &doubt.kind));
            assert_eq!(reasons, [&InDoubtReason::Foreign; 2], "{report:?}");
        };
        is_foreign_to(&log.server(&bank).url()).await;
        log.run(&bank, "DROP TABLE althing_decisions").await;
        is_useless().await;
        is_foreign_to(&url).await;
        is_useless().await;
        retry(async || databases.0.resolve(&format!("althing:{id}:1"), true).await).await;
        retry(async || databases.1.resolve(&format!("althing:{id}:2"), true).await).await;
    }
    assert_eq!(bank.audit().await, 2);
}

pub(crate) async fn the_table_is_created_once_and_needs_few_privileges(bank: Bank) {
    let databases = &bank.databases().await;
    create_guests(&bank).await;
    for log in SqlLog::both("setup") {
        let guest = guest_url(&bank, log);
        let refused = Transactions::with_log(&guest).open().await.expect_err("there is no table");
        assert!(refused.next_step().is_some_and(|it| it.contains("CREATE TABLE")), "{refused}");
        let opened = join_all((0..8).map(|_| Transactions::with_log(log.url(&bank)).open())).await;
        let manager = bank.transactions(&guest).await;
        let transaction = begin(&manager, databases, Protocol::TwoPhase).await;
        for other in opened {
            other.expect("it opens").outcome(transaction.id()).await.expect("it is the same log");
        }
        commit(transaction).await;
        assert!(!format!("{refused:?} {manager:?}").contains("secret"));
        for (right, wrong) in [("setup", "a'secret"), ("=3600", "=0"), ("log=", "name=")] {
            let refused = Transactions::with_log(guest.replace(right, wrong)).open().await;
            let refused = refused.expect_err(wrong);
            assert_eq!(refused.kind(), ErrorKind::Input, "{refused}");
            assert!(!format!("{refused:?}").contains("secret"), "{refused:?}");
        }
    }
}

pub(crate) async fn a_blocked_or_read_only_log_aborts(bank: Bank) {
    let databases = &bank.databases().await;
    create_guests(&bank).await;
    let aborts = async |manager: &Transactions| {
        let transaction = begin(manager, databases, Protocol::TwoPhase).await;
        let refused = transaction.commit().await.expect_err("the log refuses");
        assert_eq!(refused.kind(), ErrorKind::Aborted, "{refused}");
        assert_eq!(bank.prepared().await, [""; 0]);
        manager.sweep().await.expect_err("the log refuses");
    };
    let logs = SqlLog::both("blocked");
    for log in logs {
        let manager = bank.transactions(&log.url(&bank)).await;
        let holder = log.hold(&bank, "SELECT id FROM althing_decisions FOR UPDATE").await;
        aborts(&manager).await;
        holder.rollback().await;
        commit(begin(&manager, databases, Protocol::TwoPhase).await).await;
    }
    // The branches belong to `root`, who can still write.
    let manager = bank.transactions(&guest_url(&bank, logs[1])).await;
    bank.in_mysql("SET GLOBAL read_only = 1").await;
    aborts(&manager).await;
    // A standby of the bank's server would need its `max_prepared_transactions`.
    let primary = servers::postgres().expect("it is installed");
    retry(async || Transactions::with_log(primary.url()).open().await).await;
    let standby = servers::postgres_standby(&primary);
    for url in [standby.url(), bank.mysql.url()] {
        let is_refused = async || {
            let opened = Transactions::with_log(&url).open().await;
            opened.expect_err("it is no primary").message().contains("is read-only")
        };
        eventually("the error names no cause", is_refused).await;
    }
    assert_eq!(bank.audit().await, 2);
}

/// Creates users who may change rows, but may not create tables.
async fn create_guests(bank: &Bank) {
    const GRANT: &str = "GRANT SELECT, INSERT, UPDATE, DELETE";
    bank.in_postgres("CREATE USER guest; REVOKE CREATE ON SCHEMA public FROM PUBLIC").await;
    bank.in_postgres(&format!("ALTER DEFAULT PRIVILEGES {GRANT} ON TABLES TO guest")).await;
    bank.in_mysql("CREATE USER guest@'127.0.0.1' IDENTIFIED BY 'secret'").await;
    bank.in_mysql(&format!("{GRANT} ON app.* TO guest@'127.0.0.1'")).await;
}

fn guest_url(bank: &Bank, log: SqlLog) -> String {
    log.url(bank).replace(if log.is_postgres { "postgres@" } else { "root@" }, "guest:secret@")
}
