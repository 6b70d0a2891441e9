//! Outcomes, sweeps and manual resolution under unusual settings, names and timing.

use althing::transaction::{Connection, Outcome, Protocol};
use althing_conformance::bank::{Bank, Decider, Teller};

pub(crate) async fn outcomes_are_known_without_autocommit(bank: Bank) {
    bank.in_mysql("SET GLOBAL autocommit = 0").await;
    let log = bank.log("autocommit");
    let mut teller = Teller::start(&bank, &log, Decider::Log, 1, Some("the decision is written"));
    teller.halts().await;
    teller.kill();
    let transactions = bank.transactions(&log).await;
    bank.settle(&transactions).await;
    assert_eq!(bank.audit().await, 1);

    let (_, mysql) = bank.databases().await;
    let mut transaction = transactions.begin(Protocol::LastAgent);
    let part = transaction.on(&mysql).await.expect("no transaction is open");
    let setting = transaction[part].run("SELECT @@autocommit + 0").await.expect("a response");
    assert_eq!(setting, [["0"]], "the session keeps its setting");
    let id = transaction.id();
    transaction.commit().await.expect("a commit").everywhere().await.expect("a commit");
    assert_eq!(transactions.outcome(id).await.expect("a response"), Outcome::Committed);
}
