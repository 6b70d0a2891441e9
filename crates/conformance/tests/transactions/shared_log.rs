//! Several managers that run at the same time on one SQL log.

use althing::ErrorKind;
use althing::transaction::{Outcome, Protocol, SweepReport, TransactionId, Transactions};
use althing_conformance::bank::{Bank, CoordinatorProcess, Decider, retry};
use althing_conformance::{TEST_TIMEOUT, eventually, servers};
use futures_util::future::join_all;

use crate::sql_log::{SqlLog, begin, commit, try_begin};

const PROTOCOLS: [Protocol; 2] = [Protocol::TwoPhase, Protocol::LastAgent];

pub(crate) async fn running_managers_leave_each_other_alone(bank: Bank) {
    for log in SqlLog::both("shared") {
        commit_side_by_side(&bank, log, &log.url(&bank)).await;
    }
}

pub(crate) async fn a_manager_that_lacks_a_database_presumes_no_abort(bank: Bank) {
    for log in SqlLog::both("lacking") {
        let whole = bank.transactions(&log.url(&bank)).await;
        let lacking = Transactions::with_log(log.url(&bank)).open().await.expect("it opens");
        let transaction = begin(&whole, &bank.databases().await, Protocol::LastAgent).await;
        let id = transaction.id();
        commit(transaction).await;
        log.expire_leases(&bank).await;
        let error = lacking.outcome(id).await.expect_err("it cannot know");
        assert!(error.message().contains("is not registered"), "{error}");
        let own = lacking.begin(Protocol::TwoPhase).id();
        assert_eq!(outcome(&lacking, own).await, Outcome::Aborted);
    }
}

pub(crate) async fn managers_share_a_log_through_a_pooler(bank: Bank) {
    let pooler = servers::pgbouncer(&bank.postgres, "default_pool_size = 2").expect("a pooler");
    let [log, _] = SqlLog::both("pooled");
    let url = log.url_on(&pooler.url(), 3600);
    retry(async || Transactions::with_log(&url).open().await).await;
    commit_side_by_side(&bank, log, &url).await;
}

async fn commit_side_by_side(bank: &Bank, log: SqlLog, url: &str) {
    let databases = &bank.databases().await;
    let managers = &[bank.transactions(url).await, bank.transactions(url).await];
    let client = async |number: usize| {
        let other = &managers[(number + 1) % 2];
        for protocol in PROTOCOLS.repeat(3) {
            let transaction = begin(&managers[number % 2], databases, protocol).await;
            let id = transaction.id();
            assert_eq!(outcome(other, id).await, Outcome::Undecided);
            let ((), report) = tokio::join!(commit(transaction), other.sweep());
            assert_eq!(report.expect("a sweep"), SweepReport::default());
            assert_eq!(outcome(other, id).await, Outcome::Committed);
        }
    };
    join_all((0..8).map(client)).await;
    bank.audit().await;
    eventually("decisions stay", async || log.ids(bank, "commit").await.is_empty()).await;
}

pub(crate) async fn a_survivor_takes_over_when_the_lease_ends(bank: Bank) {
    for log in SqlLog::both("lease") {
        let url = log.url_on(&log.server(&bank).url(), 2);
        let survivor = bank.transactions(&url).await;
        let stage = Some("the decision is written");
        let mut victim = CoordinatorProcess::start(&bank, &url, Decider::Log, 1, stage);
        let id = victim.wait_until_halted().await;
        victim.kill();
        eventually("branches stay prepared", async || bank.prepared().await.is_empty()).await;
        assert!(bank.has_transfer(&id).await);
        bank.audit().await;
        eventually("a dead run stays", async || log.ids(&bank, "run").await.len() == 1).await;

        // A renewal reports the end of a transaction, even while an older one is open.
        let other = bank.transactions(&url).await;
        let _older = survivor.begin(Protocol::TwoPhase);
        let dropped = survivor.begin(Protocol::TwoPhase).id();
        let is_aborted = async || outcome(&other, dropped).await == Outcome::Aborted;
        eventually("it stays undecided", is_aborted).await;
    }
}

/// That manager may be dead, and then only a later sweep can release the branch's locks.
pub(crate) async fn a_prepared_branch_of_another_manager_blocks_no_sweep(bank: Bank) {
    let url = SqlLog::both("markers")[0].url(&bank);
    let stage = Some("all are prepared");
    let mut paused = CoordinatorProcess::start(&bank, &url, Decider::Log, 1, stage);
    paused.wait_until_halted().await;
    // A server can choose another plan for a full batch than for the rest.
    let old = Vec::from_iter((0..1002).map(|it| format!("('{it}''s', '2020-01-01')"))).join(", ");
    bank.in_mysql(&format!("INSERT INTO althing_transactions (id, written) VALUES {old}")).await;
    bank.transactions(&url).await.sweep().await.expect("a sweep");
    let kept = bank.in_mysql("SELECT left(id, 4) FROM althing_transactions").await;
    assert_eq!(kept, ["log:"]);
    assert_eq!(bank.prepared().await.len(), 2);
}

/// Crash point C13.
pub(crate) async fn a_paused_manager_agrees_with_the_one_that_took_over(bank: Bank) {
    for log in SqlLog::both("paused") {
        let url = log.url(&bank);
        let survivor = bank.transactions(&url).await;
        for (decider, stage, expected) in [
            (Decider::Log, "all are prepared", Outcome::Aborted),
            (Decider::Log, "the decision is written", Outcome::Committed),
            (Decider::Postgres, "all others are prepared", Outcome::Aborted),
            (Decider::MariaDb, "all others are prepared", Outcome::Aborted),
            (Decider::Postgres, "the last agent has decided", Outcome::Committed),
        ] {
            let before = bank.audit().await;
            let mut paused = CoordinatorProcess::start(&bank, &url, decider, 1, Some(stage));
            let id = paused.wait_until_halted().await;
            log.expire_leases(&bank).await;
            bank.settle(&survivor).await;
            paused.resume();
            let counts = paused.finish().await;
            log.expire_leases(&bank).await;
            bank.settle(&survivor).await;
            let committed = bank.audit().await - before;
            assert!(counts.starts_with(&format!("ended {committed} ")), "{stage}: {counts}");
            assert_eq!(bank.has_transfer(&id).await, expected == Outcome::Committed, "{stage}");
            assert_eq!(outcome(&survivor, id.parse().expect("an ID")).await, expected, "{stage}");
        }
    }
}

pub(crate) async fn a_decision_waits_for_a_fence_in_progress(bank: Bank) {
    let databases = &bank.databases().await;
    for log in SqlLog::both("fence") {
        let manager = bank.transactions(&log.url(&bank)).await;
        let transaction = begin(&manager, databases, Protocol::TwoPhase).await;
        let run = log.ids(&bank, "run").await.concat();
        let row = format!("log_name = 'fence' AND kind = 'run' AND id = '{run}'");
        let fence = log.hold(&bank, &format!("DELETE FROM althing_decisions WHERE {row}")).await;
        let committing = tokio::spawn(transaction.commit());
        let waiting = match log.is_postgres {
            true => "SELECT 1 FROM pg_locks WHERE NOT granted",
            false => "SELECT INFO FROM information_schema.PROCESSLIST WHERE INFO LIKE 'UPD%run%'",
        };
        let has_arrived =
            async || committing.is_finished() || !log.run(&bank, waiting).await.is_empty();
        eventually("the decision is not sent", has_arrived).await;
        commit(fence).await;
        let refused = committing.await.expect("no panic").expect_err("its run is fenced");
        assert_eq!(refused.kind(), ErrorKind::Aborted, "{refused}");
        assert_eq!(log.ids(&bank, "commit").await, [""; 0]);
        commit(begin(&manager, databases, Protocol::TwoPhase).await).await;
    }
    assert_eq!(bank.audit().await, 2);
}

/// Leases end at arbitrary moments, as under a clock that is of no use.
pub(crate) async fn answers_are_right_while_managers_fence_each_other(bank: Bank) {
    let databases = &bank.databases().await;
    for log in SqlLog::both("rivals") {
        let url = log.url(&bank);
        let managers = &join_all([&url; 3].map(|url| bank.transactions(url))).await;
        let client = async |number: usize| {
            let mut answers = Vec::new();
            for protocol in PROTOCOLS.repeat(50) {
                // A sweep closes the MariaDB sessions of a fenced manager.
                let begun = try_begin(&managers[number % 3], databases, protocol).await;
                let Ok(transaction) = begun else { continue };
                let id = transaction.id();
                let other = &managers[(number + 1) % 3];
                let (result, seen) = tokio::join!(transaction.commit(), other.outcome(id));
                let told = match result {
                    Ok(_) => Outcome::Committed,
                    Err(error) if error.kind() == ErrorKind::Aborted => Outcome::Aborted,
                    Err(_) => Outcome::Undecided,
                };
                answers.extend([told].into_iter().chain(seen).map(|answer| (id, answer)));
            }
            answers
        };
        let fence = async {
            for manager in managers.iter().cycle() {
                log.expire_leases(&bank).await;
                manager.sweep().await.expect("a sweep");
            }
        };
        let answers = tokio::select! {
            answers = join_all((0..6).map(client)) => answers.concat(),
            () = fence => unreachable!("it never ends"),
        };
        for manager in managers {
            assert!(manager.wait_idle(TEST_TIMEOUT).await);
        }
        log.expire_leases(&bank).await;
        bank.settle(&managers[0]).await;
        bank.audit().await;
        let journal = bank.in_postgres("SELECT id FROM journal").await;
        for (id, answer) in answers.iter().filter(|(_, it)| *it != Outcome::Undecided) {
            assert_eq!(journal.contains(&id.to_string()), *answer == Outcome::Committed, "{id}");
        }
        for wanted in [Outcome::Committed, Outcome::Aborted] {
            assert!(answers.iter().any(|(_, answer)| *answer == wanted), "none is {wanted:?}");
        }
    }
}

async fn outcome(manager: &Transactions, id: TransactionId) -> Outcome {
    manager.outcome(id).await.expect("all servers respond")
}
