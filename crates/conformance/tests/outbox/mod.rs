//! The outbox, its relays and the inbox, on each database and with each driver.

#[cfg(feature = "servers")]
mod drivers;
#[cfg(feature = "servers")]
mod tasks;

use std::collections::BTreeMap;
use std::time::Duration;

use althing::outbox::{self, Dialect, Inbox, Outbox};
use althing::queue::{Consumer, Message};
use althing::transaction::{Connection, SqliteConnection};
use althing::{Althing, Error, ErrorKind};
use althing_conformance::{Deployment, TEST_TIMEOUT, connect, servers, suite};
use libtest_mimic::Trial;
use tokio::time::{sleep, timeout};

/// What a database needs, and the function that starts it.
type Database = (&'static str, fn() -> Option<Deployment>);

/// Runs the selected cases. Returns whether they passed.
pub(crate) fn run() -> bool {
    let on_sqlite = trial("sqlite_relays_what_commits", ("", servers::sqlite), async |database| {
        let url = database.url();
        let open = async || {
            let file = rusqlite::Connection::open(url.trim_start_matches("sqlite:"));
            SqliteConnection::from(file.expect("the file opens"))
        };
        check_database(&url, open().await, open().await).await;
    });

    let trials = std::iter::once(on_sqlite);
    #[cfg(feature = "servers")]
    let trials = trials.chain(drivers::trials());
    suite::run(2, trials)
}

fn trial(
    name: &str,
    (needs, start): Database,
    case: impl AsyncFnOnce(Deployment) + Send + 'static,
) -> Option<Trial> {
    suite::trial(format!("outbox::{name}"), &[needs], move || {
        let database = start().expect("it is installed");
        tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
            connect(&database.url()).await;
            timeout(5 * TEST_TIMEOUT, case(database)).await.expect("the test finishes in time");
        });
    })
}

/// The calls of the outbox and the inbox on one driver's connection.
trait Driver: Connection {
    async fn write(&mut self, queue: &str, message: Message) -> Result<(), Error>;
    async fn accept(&mut self, inbox: &Inbox, message: &Message) -> Result<bool, Error>;
    async fn forget(&mut self, inbox: &Inbox, age: Duration) -> Result<u64, Error>;

    async fn sql(&mut self, statement: &str) {
        self.run(statement).await.expect(statement);
    }
}

#[cfg(feature = "servers")]
macro_rules! drivers {
    ($($connection:ty: $reference:ty),*) => {$(
        impl Driver for $connection {
            async fn write(&mut self, queue: &str, message: Message) -> Result<(), Error> {
                outbox::send::<$reference>(self, queue, message).await
            }

            async fn accept(&mut self, inbox: &Inbox, message: &Message) -> Result<bool, Error> {
                inbox.accept::<$reference>(self, message).await
            }

            async fn forget(&mut self, inbox: &Inbox, age: Duration) -> Result<u64, Error> {
                inbox.forget::<$reference>(self, age).await
            }
        }
    )*};
}

#[cfg(feature = "servers")]
drivers!(
    tokio_postgres::Client: &Self,
    mysql_async::Conn: &mut Self,
    sqlx::PgConnection: &mut Self,
    sqlx::MySqlConnection: &mut Self
);

impl Driver for SqliteConnection {
    async fn write(&mut self, queue: &str, message: Message) -> Result<(), Error> {
        outbox::send_blocking(self.file(), queue, message)
    }

    async fn accept(&mut self, inbox: &Inbox, message: &Message) -> Result<bool, Error> {
        inbox.accept_blocking(self.file(), message)
    }

    async fn forget(&mut self, inbox: &Inbox, age: Duration) -> Result<u64, Error> {
        inbox.forget_blocking(self.file(), age)
    }
}

async fn check_database(url: &str, mut one: impl Driver, mut two: impl Driver) {
    let outbox = Outbox::open(url).await.expect("a valid URL");
    // The cases run in parallel, and all of one process share an unnamed `mem:`.
    let broker = connect(&format!("mem:{}", rand::random::<u64>())).await;
    let missing = outbox.relay(&broker).await.expect_err("there is no table");
    assert!(missing.next_step().is_some_and(|it| it.contains("outbox init")), "{missing:?}");
    assert!(one.write("mail", "lost".into()).await.is_err());
    // The released table forbids NULL in two optional columns.
    let dialect = [("postgres", Dialect::Postgres), ("mysql", Dialect::MySql)].into_iter();
    let dialect = dialect.filter(|it| url.starts_with(it.0)).map(|it| it.1).next();
    let schema = dialect.unwrap_or(Dialect::Sqlite).schema().replace("NOT NULL DEFAULT", "DEFAULT");
    one.sql(&schema.split(';').next().expect("a table").replace("DEFAULT", "NOT NULL DEFAULT"))
        .await;
    for _ in 0..2 {
        outbox.create_tables().await.expect("the tables exist");
    }
    the_inbox_follows_the_transaction(&mut one, "one").await;
    the_inbox_follows_the_transaction(&mut two, "two").await;
    the_inbox_is_pruned(&mut one, &outbox).await;

    let relay = outbox.relay(&broker).await.expect("a relay");
    let consumer = broker.queue("mail").consumer().start().await.expect("a consumer");
    let cases = async {
        only_committed_messages_arrive(&mut one, &consumer).await;
        only_committed_messages_arrive(&mut two, &consumer).await;
        // SQLite has one writer at a time.
        if !url.starts_with("sqlite:") {
            one.sql("BEGIN").await;
            one.write("mail", "late".into()).await.expect("it is written");
            for body in ["first", "second"] {
                two.write("mail", body.into()).await.expect("it is written");
                assert_eq!(next(&consumer).await.body, body.as_bytes());
            }
            one.sql("COMMIT").await;
            assert_eq!(next(&consumer).await.body, b"late");
        }
        rows_of_other_languages_arrive(&mut one, &consumer).await;
        invalid_rows_are_set_aside(&mut one, &outbox, &consumer).await;
    };
    tokio::select! {
        never = relay.run() => match never {},
        () = cases => {}
    }
    relay.close().await;
    two_relays_keep_the_order_of_each_key(url, &mut one, &outbox).await;
}

async fn next(consumer: &Consumer) -> Message {
    let received = timeout(TEST_TIMEOUT, consumer.receive()).await;
    let delivery = received.expect("a message arrives").expect("the engine works");
    let message = delivery.message().clone();
    delivery.done().detach();
    message
}

async fn the_inbox_follows_the_transaction(driver: &mut impl Driver, queue: &str) {
    let inbox = Inbox::new(queue);
    let message = Message::new("").id("'a' é");
    for (end, is_new) in [("ROLLBACK", true), ("COMMIT", true), ("COMMIT", false)] {
        driver.sql("BEGIN").await;
        assert_eq!(driver.accept(&inbox, &message).await.expect("answered"), is_new);
        driver.sql(end).await;
    }
    assert!(driver.accept(&inbox.group("audit"), &message).await.expect("answered"));
    assert!(driver.accept(&inbox, &Message::new("").id("'A' é")).await.expect("answered"));
    let without_id = driver.accept(&inbox, &Message::new("")).await.expect_err("it has no ID");
    assert_eq!(without_id.kind(), ErrorKind::Input);
    for (age, count) in [(Duration::MAX, 0), (Duration::from_secs(3600), 0), (Duration::ZERO, 2)] {
        assert_eq!(driver.forget(&inbox, age).await.expect("answered"), count);
    }
    assert!(driver.accept(&inbox, &message).await.expect("answered"));
}

async fn the_inbox_is_pruned(driver: &mut impl Driver, outbox: &Outbox) {
    const DAY: Duration = Duration::from_secs(24 * 3600);
    let consumers = std::iter::repeat_n("one/default", 1100).chain(["one/audit", "ones/default"]);
    let rows = consumers.zip(0..).map(|(it, id)| format!("('{it}', '{id}', '2020-01-01')"));
    driver
        .sql(&format!("INSERT INTO althing_inbox VALUES {}", Vec::from_iter(rows).join(",")))
        .await;
    for (queue, age, count) in [(Some("one"), DAY, 1101), (None, DAY, 1), (None, Duration::ZERO, 4)]
    {
        assert_eq!(outbox.count_inbox(queue, age).await.expect("answered"), count);
        assert_eq!(outbox.prune_inbox(queue, age).await.expect("answered"), count);
    }
}

async fn only_committed_messages_arrive(driver: &mut impl Driver, consumer: &Consumer) {
    let id = format!("'; -- \\ 报告 {}", rand::random::<u64>());
    let full = Message::new((0..=255).collect::<Vec<u8>>()).id(id).key("k ü").header("a", "b: 🦀");
    for (message, end) in [("rolled back".into(), "ROLLBACK"), (full.clone(), "COMMIT")] {
        driver.sql("BEGIN").await;
        driver.write("mail", message).await.expect("it is written");
        driver.sql(end).await;
    }
    assert_eq!(next(consumer).await, full);
    driver
        .sql("INSERT INTO althing_outbox (queue, body) VALUES ('mail', 'a'), ('mail', 'a')")
        .await;
    let first = next(consumer).await;
    let second = next(consumer).await;
    assert!(first.body == b"a" && first.id.is_some() && first.id != second.id, "{first:?}");
}

async fn rows_of_other_languages_arrive(driver: &mut impl Driver, consumer: &Consumer) {
    let insert =
        "INSERT INTO althing_outbox (queue, body, id, order_key, delay_ms, headers) VALUES";
    let mut ids = Vec::new();
    for values in [r#"NULL, NULL, NULL, '{"type": "order"}'"#, "'', '', -3, 'type: order'"] {
        driver.sql(&format!("{insert} ('mail', 'a', {values})")).await;
        let mut message = next(consumer).await;
        ids.extend(message.chosen_id().map(str::to_owned));
        message.id = None;
        assert_eq!(message, Message::new("a").header("type", "order"));
    }
    assert!(ids.len() == 2 && ids[0] != ids[1], "{ids:?}");
}

async fn invalid_rows_are_set_aside(driver: &mut impl Driver, outbox: &Outbox, to: &Consumer) {
    let insert = "INSERT INTO althing_outbox (queue, body, headers, delay_ms) VALUES";
    let rows = "('a b', 'renamed', NULL, 0), ('mail', '', 'no colon', 0), ('mail', '', '{', -1)";
    driver.sql(&format!("{insert} {rows}")).await;
    // These exceed the destination's limit, and together the size of a batch.
    for _ in 0..3 {
        driver.write("large", vec![0; 3 << 20].into()).await.expect("it is written");
    }
    driver.write("mail", "valid".into()).await.expect("it is written");
    assert_eq!(next(to).await.body, b"valid");
    let backlogs = outbox.backlogs().await.expect("counted");
    let refused: Vec<_> = backlogs.iter().map(|it| (&*it.queue, it.refused)).collect();
    assert_eq!(refused, [("a b", 1), ("large", 3), ("mail", 2)]);
    assert!(backlogs[1].reason.as_ref().is_some_and(|it| it.contains("limit")), "{backlogs:?}");
    assert_eq!(backlogs[2].reasons.values().collect::<Vec<_>>(), [&1, &1], "{backlogs:?}");

    driver.sql("DELETE FROM althing_outbox WHERE queue <> 'a b'").await;
    driver.sql("UPDATE althing_outbox SET queue = 'mail'").await;
    outbox.retry_refused().await.expect("it is offered again");
    assert_eq!(next(to).await.body, b"renamed");
}

async fn two_relays_keep_the_order_of_each_key(url: &str, to: &mut impl Driver, outbox: &Outbox) {
    const KEYS: usize = 20;
    const COUNT: usize = 2500;
    // Each relay has its own destination, which shows who sent what.
    let mut brokers: Vec<Althing> = Vec::new();
    let mut relays = Vec::new();
    for name in ["first", "second"] {
        let broker = connect(&format!("mem:{name}-{}", rand::random::<u64>())).await;
        let relay = outbox.relay(&broker).await.expect("a relay");
        relays.push(tokio::spawn(async move { relay.run().await }));
        brokers.push(broker);
    }
    let row = |number| format!("('shared', '{number}', 'key {}')", number % KEYS);
    // The relays overlap until each has seen the other.
    for first in (0..).step_by(COUNT) {
        let rows = (first..first + COUNT).map(row).collect::<Vec<_>>().join(",");
        to.sql(&format!("INSERT INTO althing_outbox (queue, body, order_key) VALUES {rows}")).await;
        while !outbox.backlogs().await.expect("counted").is_empty() {
            sleep(Duration::from_millis(20)).await;
        }
        let mut sent = Vec::new();
        for broker in &brokers {
            let queue = broker.queue("shared");
            let consumer = queue.consumer().start().await.expect("a consumer");
            let count = queue.counts().await.expect("counted").ready;
            let mut last = BTreeMap::new();
            for _ in 0..count {
                let body = String::from_utf8(next(&consumer).await.body).expect("text");
                let number: usize = body.parse().expect("a number");
                let earlier = last.insert(number % KEYS, number);
                assert!(earlier < Some(number), "{number} follows {earlier:?}");
            }
            consumer.close().await;
            sent.push(count);
        }
        assert!(sent.iter().sum::<u64>() >= COUNT as u64, "{sent:?}");
        let is_shared = url.starts_with("sqlite:") || !sent.contains(&0);
        if is_shared && sent.iter().sum::<u64>() == COUNT as u64 {
            return relays.iter().for_each(tokio::task::JoinHandle::abort);
        }
    }
}
