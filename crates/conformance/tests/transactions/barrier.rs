//! The barrier of sagas on both servers.

use std::time::Duration;

use althing::transaction::{Barrier, Connection, StatementError};
use althing::work::Failure;
use althing_conformance::bank::Bank;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_postgres::{Client, NoTls};

const LEVELS: [&str; 4] = ["READ UNCOMMITTED", "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"];

async fn postgres(bank: &Bank, level: &str) -> Client {
    let (mut client, connection) =
        tokio_postgres::connect(&bank.postgres_url, NoTls).await.expect("a server");
    tokio::spawn(connection);
    run(
        &mut client,
        &format!("SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL {level}"),
    )
    .await;
    client
}

async fn mysql(bank: &Bank, level: &str) -> mysql_async::Conn {
    let mut connection = mysql_async::Conn::from_url(&bank.mysql_url).await.expect("a server");
    run(&mut connection, &format!("SET SESSION TRANSACTION ISOLATION LEVEL {level}")).await;
    connection
}

async fn run(connection: &mut impl Connection, statements: &str) -> Vec<Vec<String>> {
    connection.run(statements).await.expect(statements)
}

fn call(name: &str, branch: u64, operation: &str) -> Barrier {
    Barrier::new(&name.replace(' ', "-"), branch, operation).expect("valid text")
}

pub(crate) async fn a_barrier_lets_each_call_through_once(bank: Bank) {
    pass_in_any_order(async || postgres(&bank, LEVELS[1]).await).await;
    pass_in_any_order(async || mysql(&bank, LEVELS[2]).await).await;
}

pub(crate) async fn an_undo_beside_its_step_is_right_at_each_isolation_level(bank: Bank) {
    for level in LEVELS {
        undo_beside_step(level, async || postgres(&bank, level).await).await;
        undo_beside_step(level, async || mysql(&bank, level).await).await;
    }
}

async fn pass_in_any_order<C: Connection>(connect: impl AsyncFn() -> C) {
    let connection = &mut connect().await;
    run(connection, Barrier::schema(C::DIALECT)).await;

    let (work, repeat, barred) = (Ok(true), Ok(false), Err(true));
    for (branch, operation, answer) in [
        (0, "do", work),
        (0, "do", repeat),
        (0, "undo", work),
        (0, "undo", repeat),
        (0, "do", barred),
        // The cancel overtakes its try.
        (1, "cancel", repeat),
        (1, "try", barred),
        (1, "cancel", repeat),
        // A confirm without a try does nothing.
        (2, "confirm", repeat),
        (3, "try", work),
        (3, "confirm", work),
        (3, "confirm", repeat),
        (3, "try", repeat),
        (3, "cancel", barred),
    ] {
        let entered = call("any order", branch, operation).enter(connection).await;
        assert_eq!(
            entered.as_ref().copied().map_err(StatementError::is_barred),
            answer,
            "{operation} of {branch}"
        );
        assert!(entered.err().is_none_or(|error| Failure::from(error).is_rejection()));
    }

    let once = async |operation, outcome: Result<&str, Failure>| {
        let work = async |_: &mut C| outcome.map(str::to_owned);
        let result = call("once", 0, operation).once(connect().await, work).await;
        result.map_err(|failure| failure.is_rejection())
    };
    assert_eq!(once("do", Err(Failure::reject("no funds"))).await, Err(true));
    let stalled = call("once", 0, "do");
    let stalled = stalled
        .once(connect().await, async |_| std::future::pending::<Result<(), Failure>>().await);
    timeout(Duration::from_millis(100), stalled).await.expect_err("it never ends");
    for result in ["l'été", "another"] {
        assert_eq!(once("do", Ok(result)).await, Ok(Some("l'été".to_owned())));
    }

    let age =
        "UPDATE althing_transactions SET written = '2001-01-01' WHERE id LIKE 'any-order/3/%'";
    run(connection, age).await;
    run(
        connection,
        "INSERT INTO althing_transactions (id, written) VALUES ('marker', '2001-01-01')",
    )
    .await;
    assert_eq!(Barrier::prune(connection, Duration::from_hours(24)).await, Ok(3));
}

/// The undo has read, and then waits for the slow step. It must fail, or see that step's work.
async fn undo_beside_step<C: Connection>(level: &str, connect: impl AsyncFn() -> C) {
    let undoer = &mut connect().await;
    run(undoer, Barrier::schema(C::DIALECT)).await;
    run(undoer, "DROP TABLE IF EXISTS payments; CREATE TABLE payments (cents int)").await;
    let payments = async |connection: &mut C| connection.run("SELECT cents FROM payments").await;

    for (branch, is_owned) in [(0, false), (1, true)] {
        run(undoer, "DELETE FROM payments").await;
        let has_paid = Notify::new();
        let pay = async |connection: &mut C| {
            connection.run("INSERT INTO payments VALUES (70)").await?;
            has_paid.notify_one();
            sleep(Duration::from_millis(100)).await;
            Ok::<_, StatementError>(())
        };
        let undo = call(level, branch, "undo");
        let refund = async {
            has_paid.notified().await;
            if is_owned {
                return undo.once(connect().await, payments).await;
            }

            run(undoer, "BEGIN; SELECT * FROM accounts").await;
            let seen = match undo.enter(undoer).await {
                Ok(is_due) => payments(undoer).await.map(|rows| is_due.then_some(rows)),
                Err(error) => Err(error),
            };
            run(undoer, "ROLLBACK").await;
            seen
        };

        let step = call(level, branch, "do");
        let (paid, mut seen) = tokio::join!(step.once(connect().await, pay), refund);
        paid.expect("the step commits");
        if seen.is_err() {
            seen = undo.once(connect().await, payments).await;
        }
        assert_eq!(seen, Ok(Some(vec![vec!["70".to_owned()]])), "{:?} at {level}", C::DIALECT);
    }
}
