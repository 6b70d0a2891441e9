//! A participant that cannot prepare acts as the last agent.

use std::time::{Duration, Instant};

use althing::transaction::{
    Keys, Keyspace, Postgres, Protocol, Sqlite, Transaction, Transactions, TransactionsBuilder,
};
use althing::{Error, ErrorKind};
use althing_conformance::bank::{Bank, retry};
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
    let own = &rusqlite::Connection::open(url.trim_start_matches("sqlite:")).expect("it exists");
    own.execute_batch("CREATE TABLE notes (id TEXT)").expect("the write succeeds");
    let builder = Transactions::with_log(bank.log("file")).database(file);
    let write = async |transaction: &mut Transaction| {
        let id = transaction.id().to_string();
        let part = transaction.on(file).await?;
        let insert = "INSERT INTO notes VALUES (?)";
        transaction[part].file().execute(insert, [id]).expect("the write succeeds");
        Ok(())
    };
    let has = async |id: &str| {
        let count =
            own.query_one("SELECT count(*) FROM notes WHERE id = ?", [id], |row| row.get(0));
        count == Ok(1)
    };
    decides_for_a_server(&bank, builder, write, has).await;

    // A manual COMMIT is detected and reported as an error.
    let transactions = Transactions::with_log(bank.log("by hand")).database(file);
    let transactions = transactions.open().await.expect("a new log");
    let mut transaction = transactions.begin(Protocol::TwoPhase);
    let part = transaction.on(file).await.expect("the branch begins");
    transaction[part].file().execute_batch("COMMIT; BEGIN").expect("the statement succeeds");
    let refused = transaction.commit().await.expect_err("it is another transaction");
    assert!(
        refused.next_step().is_some_and(|hint| hint.contains("from the application")),
        "{refused}"
    );
    // A read-only branch cannot write, and the next branch can.
    let mut transaction = transactions.begin(Protocol::TwoPhase);
    let part = transaction.on_read_only(file).await.expect("the branch begins");
    transaction[part].file().execute_batch("DELETE FROM notes").expect_err("it only reads");
    transaction.rollback().await;
    let mut transaction = transactions.begin(Protocol::TwoPhase);
    let part = transaction.on(file).await.expect("the branch begins");
    transaction[part].file().execute_batch("DELETE FROM notes").expect("it writes");
    transaction.commit().await.unwrap_or_else(|error| panic!("{error}"));
}

pub(crate) async fn a_cluster_decides_for_a_server(bank: Bank) {
    let cluster = servers::althing("raft");
    let keyspace = &retry(async || Keyspace::connect("notes", &cluster.url()).await).await;
    let builder = Transactions::with_log(bank.log("cluster")).keyspace(keyspace);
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
        let part = transaction.on_keys(keyspace).expect("the keyspace is registered");
        let found = transaction[part].get(id).await.unwrap_or_else(|error| panic!("{error}"));
        found.is_some()
    };
    decides_for_a_server(&bank, builder, write, has).await;

    // A commit fails if a key that it read has changed.
    for reads_only in [false, true] {
        let [mut first, mut second] = [(); 2].map(|()| reader.begin(Protocol::TwoPhase));
        let one = first.on_keys(keyspace);
        let two = second.on_keys(keyspace);
        let one = one.expect("the keyspace is registered");
        let two = two.expect("the keyspace is registered");
        first[one].get("stock").await.expect("it can be read");
        second[two].get("stock").await.expect("it can be read");
        second[two].put("stock", "7");
        assert_eq!(second[two].get("stock").await.expect("its own"), Some(b"7".to_vec()));
        second.commit().await.unwrap_or_else(|error| panic!("{error}"));
        if !reads_only {
            first[one].delete("stock");
        }
        let refused = first.commit().await.expect_err("the key changed after the read");
        assert_eq!(refused.kind(), ErrorKind::Aborted, "{refused}");
    }
    a_write_between_read_and_decision_aborts(&bank, keyspace).await;
    commit_markers_expire_by_the_cluster_clock(reader, keyspace).await;
}

pub(crate) async fn another_database_under_the_same_name_decides_nothing(bank: Bank) {
    let cluster = servers::althing("raft");
    let (server, _) = bank.databases().await;
    for (log, is_file) in [(bank.log("names"), false), (format!("{}/names", cluster.url()), true)] {
        let sweep = async |place: &str, has_server: bool| {
            let builder = Transactions::with_log(&log);
            let builder = if has_server { builder.database(&server) } else { builder };
            let builder = if is_file {
                let url = bank.log(place).replace("file:", "sqlite:");
                builder.database(&Sqlite::connect("notes", &url).await.expect("a file"))
            } else {
                let url = format!("{}?prefix={place}", cluster.url());
                builder.keyspace(&retry(async || Keyspace::connect("notes", &url).await).await)
            };
            let transactions = builder.open().await?;
            transactions.sweep().await.map(|_| transactions)
        };
        let sweep_with = async |place: &str| sweep(place, true).await;
        // With nothing in doubt, a database can be replaced.
        retry(async || sweep_with("old").await).await;
        let id = retry(async || sweep_with("new").await).await.begin(Protocol::LastAgent).id();
        // The last sweep of the manager has ended once the log opens again.
        retry(async || Transactions::with_log(&log).open().await).await;
        bank.in_postgres(&format!("BEGIN; PREPARE TRANSACTION 'althing:{id}:1@notes'")).await;
        // A sweep that lacks the server sees no doubt.
        retry(async || sweep("old", false).await).await;
        let wrong = retry(async || sweep_with("old").await).await;
        let report = format!("{:?}", wrong.sweep().await);
        assert!(report.contains("another database under the name `notes`"), "{log}: {report}");
        wrong.outcome(id).await.expect_err("this database cannot know");
        assert_eq!(bank.prepared().await.len(), 1);
        drop(wrong);
        bank.settle(&retry(async || sweep_with("new").await).await).await;
    }
}

/// While a server prepares slowly, another transaction overwrites a key that was read.
async fn a_write_between_read_and_decision_aborts(bank: &Bank, keyspace: &Keyspace) {
    const SLOWLY: &str = "
        CREATE FUNCTION wait_for_the_lock() RETURNS trigger LANGUAGE plpgsql AS
            $$ BEGIN PERFORM pg_advisory_xact_lock_shared(7); RETURN NULL; END $$;
        CREATE CONSTRAINT TRIGGER slowly AFTER INSERT ON journal INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION wait_for_the_lock()";
    const WAITING: &str = "SELECT 1 FROM pg_locks WHERE locktype = 'advisory' AND NOT granted";
    bank.in_postgres(SLOWLY).await;
    let (holder, connection) =
        tokio_postgres::connect(&bank.postgres.url(), NoTls).await.expect("it exists");
    tokio::spawn(connection);
    holder.batch_execute("SELECT pg_advisory_lock(7)").await.expect("the lock is free");
    let server = &retry(async || Postgres::connect("server", &bank.postgres.url()).await).await;
    let builder = Transactions::with_log(bank.log("between")).keyspace(keyspace).database(server);
    let transactions = builder.open().await.expect("a new log");
    let mut transaction = transactions.begin(Protocol::LastAgent);
    let id = transaction.id().to_string();
    let keys = transaction.on_keys(keyspace).expect("the keyspace is registered");
    transaction[keys].get("price").await.expect("it can be read");
    let journal = transaction.on(server).await.expect("the branch begins");
    let insert = format!("INSERT INTO journal VALUES ('{id}', 0)");
    transaction[journal].batch_execute(&insert).await.expect("the write succeeds");
    let committing = tokio::spawn(transaction.commit());
    let began = Instant::now();
    while bank.in_postgres(WAITING).await.is_empty() {
        assert!(began.elapsed() < TEST_TIMEOUT, "the server never began to prepare");
    }
    let mut other = transactions.begin(Protocol::LastAgent);
    let keys = other.on_keys(keyspace).expect("the keyspace is registered");
    other[keys].put("price", "8");
    other.commit().await.unwrap_or_else(|error| panic!("{error}"));
    holder.batch_execute("SELECT pg_advisory_unlock(7)").await.expect("the release succeeds");
    let refused =
        committing.await.expect("no panic").expect_err("the price changed after the read");
    assert_eq!(refused.kind(), ErrorKind::Aborted, "{refused}");
    assert!(!bank.has_transfer(&id).await);
    bank.in_postgres("DROP TRIGGER slowly ON journal; DROP FUNCTION wait_for_the_lock").await;
}

/// Commit markers age by the cluster's clock, not by the clients' clocks.
async fn commit_markers_expire_by_the_cluster_clock(
    transactions: &Transactions,
    keyspace: &Keyspace,
) {
    let commit = async |work: &dyn Fn(&mut Keys)| {
        let mut transaction = transactions.begin(Protocol::LastAgent);
        let id = transaction.id();
        let keys = transaction.on_keys(keyspace).expect("the keyspace is registered");
        work(&mut transaction[keys]);
        transaction.commit().await.unwrap_or_else(|error| panic!("{error}"));
        id
    };
    let sweep = async || transactions.sweep().await.expect("the sweep succeeds");
    let has = async |name: &str| {
        let mut transaction = transactions.begin(Protocol::LastAgent);
        let keys = transaction.on_keys(keyspace).expect("the keyspace is registered");
        let key = format!("althing/transactions/{name}");
        transaction[keys].get(&key).await.expect("it can be read").is_some()
    };
    // Simulate a keyspace that was never swept.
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
    // Simulate the end of an hour, and then of the month's last hour.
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

/// Writes each transaction to a server and to the last agent, and cuts the server's network at each
/// message in turn. Both must end with the same writes.
async fn decides_for_a_server(
    bank: &Bank,
    builder: TransactionsBuilder,
    write: impl AsyncFn(&mut Transaction) -> Result<(), Error>,
    has: impl AsyncFn(&str) -> bool,
) {
    let proxy = Proxy::open(&bank.postgres.addresses()[0]).await;
    let url = bank.postgres.url_through(&[proxy.address().to_string()]);
    let server = &retry(async || Postgres::connect("server", &url).await).await;
    let builder = builder.database(server).sweep_interval(Duration::from_millis(500));
    let transactions = &builder.open().await.expect("a new log");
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
        let result = noted.await.map(drop);
        (id, result)
    };
    let check = async |(id, result): (String, Result<(), Error>)| {
        bank.settle(transactions).await;
        let here = bank.has_transfer(&id).await;
        let there = has(&id).await;
        println!("{here}, {there}: {result:?}");
        assert_eq!(here, there, "{result:?}");
        match result {
            Ok(()) => assert!(here, "a reported commit is missing"),
            Err(error) if error.kind() == ErrorKind::Unknown => {}
            Err(error) => assert!(!here, "a reported failure was committed: {error}"),
        }
    };
    at_each_message(&proxy, transactions, work, check).await;
}
