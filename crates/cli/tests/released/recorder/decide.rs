//! `decide LOG POSTGRES` commits two branches. The recorder kills it after the decision.

use althing::transaction::{Postgres, Protocol, Transactions};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let words = Vec::from_iter(std::env::args().skip(1));
    let [log, url] = &words[..] else { Err("give a log and a database")? };
    let bank = Postgres::connect("bank", url).await?;
    let shop = Postgres::connect("shop", url).await?;
    let transactions = Transactions::with_log(log).database(&bank).database(&shop).open().await?;
    transactions.sweep().await?;

    let mut transaction = transactions.begin(Protocol::TwoPhase);
    for database in [&bank, &shop] {
        let branch = transaction.on(database).await?;
        transaction[branch].execute("INSERT INTO paid VALUES (1)", &[]).await?;
    }
    transaction.commit().await?;
    std::future::pending().await
}
