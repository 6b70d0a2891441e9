//! What cannot prepare decides for the others.

use std::time::{Duration, Instant};

use althing::transaction::{
    Keys, Keyspace, Opening, Postgres, Protocol, Sqlite, Transaction, Transactions,
};
use althing::{Error, ErrorKind};
use althing_conformance::bank::{Bank, insist};
use althing_conformance::{Proxy, TEST_TIMEOUT, servers};
use tokio_postgres::NoTls;

use crate::network::at_each_message;

pub(crate) async fn a_file_decides_for_a_server(bank: Bank) {
    for url in ["sqlite:", "sqlite::memory:", "mysql://localhost/notes"] {
        let refused = Sqlite::connect("notes", url).await.expect_err("it names no file");
        assert_eq!(refused.kind(), ErrorKind::Input, "{refused}");
    }
    let url = bank.log("notes").replace("file:", "sqlite:");
    let file = &Sqlite::connect("notes", &url).await.unwrap_or_else(|error| panic!("{error}"));
    let own = &rusqlite::Connection::open(url.trim_start_matches("sqlite:")).expect("it is there");
    own.execute_batch("CREATE TABLE notes (id TEXT)").expect("there is room");
    let opening = Transactions::with_log(bank.log("file")).database(file);
    let write = async |transaction: &mut Transaction| {
        let id = transaction.id().to_string();
        let part = transaction.on(file).await?;
        let insert = "INSERT INTO notes VALUES (?)";
        transaction[part].file().execute(insert, [id]).expect("there is room");
        Ok(())
    };
    let has = async |id: &str| {
        let count =
            own.query_one("SELECT count(*) FROM notes WHERE id = ?", [id], |row| row.get(0));
        count == Ok(1)
    };
    decides_for_a_server(&bank, opening, write, has).await;

    // Whoever ends the transaction by hand is told, and the others do not follow.
    let transactions = Transactions::with_log(bank.log("by hand")).database(file);
    let transactions = transactions.open().await.expect("a new log");
    let mut transaction = transactions.begin(Protocol::TwoPhase);
    let part = transaction.on(file).await.expect("it begins");
    transaction[part].file().execute_batch("COMMIT; BEGIN").expect("nobody hinders it");
    let refused = transaction.commit().await.expect_err("it is another transaction");
    assert!(refused.next_step().is_some_and(|hint| hint.contains("of your own")), "{refused}");
    // One that only reads cannot write, and the next one can.
    let mut transaction = transactions.begin(Protocol::TwoPhase);
    let part = transaction.reading(file).await.expect("it begins");
    transaction[part].file().execute_batch("DELETE FROM notes").expect_err("it only reads");
    transaction.rollback().await;
    let mut transaction = transactions.begin(Protocol::TwoPhase);
    let part = transaction.on(file).await.expect("it begins");
    transaction[part].file().execute_batch("DELETE FROM notes").expect("it writes");
    transaction.commit().await.unwrap_or_else(|error| panic!("{error}"));
}

pub(crate) async fn a_cluster_decides_for_a_server(bank: Bank) {
    let cluster = servers::althing("raft");
    let keyspace = &insist(async || Keyspace::connect("notes", &cluster.url()).await).await;
    let opening = Transactions::with_log(bank.log("cluster")).keyspace(keyspace);
    let write = async |transaction: &mut Transaction| {
        let id = transaction.id().to_string();
        let part = transaction.on_keys(keyspace)?;
        transaction[part].put(&id, "noted");
        Ok(())
    };
    let reader = Transactions::with_log(bank.log("reader")).keyspace(keyspace);
    let reader = &reader.open().await.expect("a new log");
    let has = async |id: &str| {
        let mut transaction = reader.begin(Protocol::TwoPhase);
        let part = transaction.on_keys(keyspace).expect("it is known");
        let found = transaction[part].get(id).await.unwrap_or_else(|error| panic!("{error}"));
        found.is_some()
    };
    decides_for_a_server(&bank, opening, write, has).await;

    // What was read must still be so.
    for reads_only in [false, true] {
        let [mut first, mut second] = [(); 2].map(|()| reader.begin(Protocol::TwoPhase));
        let (one, two) = (first.on_keys(keyspace), second.on_keys(keyspace));
        let (one, two) = (one.expect("it is known"), two.expect("it is known"));
        first[one].get("stock").await.expect("it can be read");
        second[two].get("stock").await.expect("it can be read");
        second[two].put("stock", "7");
        assert_eq!(second[two].get("stock").await.expect("its own"), Some(b"7".to_vec()));
        second.commit().await.unwrap_or_else(|error| panic!("{error}"));
        if !reads_only {
            first[one].delete("stock");
        }
        let refused = first.commit().await.expect_err("it was written since");
        assert_eq!(refused.kind(), ErrorKind::Aborted, "{refused}");
    }
    nobody_comes_between_a_read_and_the_decision(&bank, keyspace).await;
    witnesses_go_when_the_cluster_says_so(reader, keyspace).await;
}

/// A server takes its time to prepare, and somebody else writes what was read.
async fn nobody_comes_between_a_read_and_the_decision(bank: &Bank, keyspace: &Keyspace) {
    const SLOWLY: &str = "
        CREATE FUNCTION wait_for_the_lock() RETURNS trigger LANGUAGE plpgsql AS
            $$ BEGIN PERFORM pg_advisory_xact_lock_shared(7); RETURN NULL; END $$;
        CREATE CONSTRAINT TRIGGER slowly AFTER INSERT ON journal INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION wait_for_the_lock()";
    const WAITING: &str = "SELECT 1 FROM pg_locks WHERE locktype = 'advisory' AND NOT granted";
    bank.in_postgres(SLOWLY).await;
    let (holder, connection) =
        tokio_postgres::connect(&bank.postgres.url(), NoTls).await.expect("it is there");
    tokio::spawn(connection);
    holder.batch_execute("SELECT pg_advisory_lock(7)").await.expect("it is free");
    let server = &insist(async || Postgres::connect("server", &bank.postgres.url()).await).await;
    let opening = Transactions::with_log(bank.log("between")).keyspace(keyspace).database(server);
    let transactions = opening.open().await.expect("a new log");
    let mut transaction = transactions.begin(Protocol::LastAgent);
    let id = transaction.id().to_string();
    let keys = transaction.on_keys(keyspace).expect("it is known");
    transaction[keys].get("price").await.expect("it can be read");
    let journal = transaction.on(server).await.expect("it begins");
    let insert = format!("INSERT INTO journal VALUES ('{id}', 0)");
    transaction[journal].batch_execute(&insert).await.expect("there is room");
    let committing = tokio::spawn(transaction.commit());
    let began = Instant::now();
    while bank.in_postgres(WAITING).await.is_empty() {
        assert!(began.elapsed() < TEST_TIMEOUT, "it does not prepare");
    }
    let mut other = transactions.begin(Protocol::LastAgent);
    let keys = other.on_keys(keyspace).expect("it is known");
    other[keys].put("price", "8");
    other.commit().await.unwrap_or_else(|error| panic!("{error}"));
    holder.batch_execute("SELECT pg_advisory_unlock(7)").await.expect("it was held");
    let refused = committing.await.expect("no panic").expect_err("the price is another one");
    assert_eq!(refused.kind(), ErrorKind::Aborted, "{refused}");
    assert!(!bank.has_transfer(&id).await);
    bank.in_postgres("DROP TRIGGER slowly ON journal; DROP FUNCTION wait_for_the_lock").await;
}

/// The clocks of those who ask for it do not count.
async fn witnesses_go_when_the_cluster_says_so(transactions: &Transactions, keyspace: &Keyspace) {
    let commit = async |work: &dyn Fn(&mut Keys)| {
        let mut transaction = transactions.begin(Protocol::LastAgent);
        let id = transaction.id();
        let keys = transaction.on_keys(keyspace).expect("it is known");
        work(&mut transaction[keys]);
        transaction.commit().await.unwrap_or_else(|error| panic!("{error}"));
        id
    };
    let sweep = async || transactions.sweep().await.expect("the log is there");
    let has = async |name: &str| {
        let mut transaction = transactions.begin(Protocol::LastAgent);
        let keys = transaction.on_keys(keyspace).expect("it is known");
        let key = format!("althing/transactions/{name}");
        transaction[keys].get(&key).await.expect("it can be read").is_some()
    };
    // As when nobody has swept yet.
    let old = commit(&|keys| {
        for name in ["hourglass", "milestone"] {
            keys.delete(&format!("althing/transactions/{name}"));
        }
    });
    let old = old.await;
    for _ in 0..3 {
        sweep().await;
        assert!(has(&format!("{old}:last")).await, "a month has not passed");
    }
    let young = commit(&|keys| keys.put("age", "young")).await;
    // As when an hour is over, and then the last one of the month.
    commit(&|keys| keys.delete("althing/transactions/hourglass")).await;
    for _ in 0..3 {
        sweep().await;
    }
    assert!(has(&format!("{old}:last")).await, "it was only an hour");
    let end = commit(&|keys| {
        keys.put("althing/transactions/milestone", "719");
        keys.delete("althing/transactions/hourglass");
    });
    let end = end.await;
    for _ in 0..3 {
        sweep().await;
    }
    assert!(!has(&format!("{old}:last")).await);
    assert!(has(&format!("{young}:last")).await && has(&format!("{end}:last")).await);
    assert!(has("hourglass").await && has("milestone").await, "the next month has begun");
}

/// Notes transactions in a server and in what decides, while the network of the server is lost at
/// each message. Both must have the same notes.
async fn decides_for_a_server(
    bank: &Bank,
    opening: Opening,
    write: impl AsyncFn(&mut Transaction) -> Result<(), Error>,
    has: impl AsyncFn(&str) -> bool,
) {
    let proxy = Proxy::open(&bank.postgres.addresses()[0]).await;
    let url = bank.postgres.url_through(&[proxy.address().to_string()]);
    let server = &insist(async || Postgres::connect("server", &url).await).await;
    let opening = opening.database(server).sweeps_every(Duration::from_millis(500));
    let transactions = &opening.open().await.expect("a new log");
    let work = async || {
        let mut transaction = transactions.begin(Protocol::TwoPhase);
        let id = transaction.id().to_string();
        let noted = async {
            let part = transaction.on(server).await?;
            write(&mut transaction).await?;
            let insert = format!("INSERT INTO journal VALUES ('{id}', 0)");
            let done = transaction[part].batch_execute(&insert).await;
            done.map_err(|error| Error::new(ErrorKind::Aborted, format!("{error:?}")))?;
            transaction.commit().await
        };
        let told = noted.await.map(drop);
        (id, told)
    };
    let check = async |(id, told): (String, Result<(), Error>)| {
        bank.settle(transactions).await;
        let (here, there) = (bank.has_transfer(&id).await, has(&id).await);
        println!("{here}, {there}: {told:?}");
        assert_eq!(here, there, "{told:?}");
        match told {
            Ok(()) => assert!(here, "it was said to be done"),
            Err(error) if error.kind() == ErrorKind::Unknown => {}
            Err(error) => assert!(!here, "it was said to fail: {error}"),
        }
    };
    at_each_message(&proxy, transactions, work, check).await;
}
