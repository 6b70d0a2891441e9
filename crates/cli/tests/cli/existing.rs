//! Existing topics, exchanges and subjects, with each broker's own client on the other side.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::process::Command;
use std::time::{Duration, Instant};

use althing::outbox::{Inbox, Outbox};
use althing::queue::{Consumer, Delivery, Message};
use althing::{Althing, ErrorKind};
use althing_conformance::{Deployment, connect, servers};
use althing_testbed::{clean_command, need, program};
use rusqlite::Connection;
use tokio::time::{sleep, timeout};

use crate::support::{Process, Site, TEST_TIMEOUT, althing};

const KEYS: usize = 10;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs java, kafka"]
async fn kafka_beside_its_console_clients() {
    let server = servers::kafka().expect("it is installed");
    let jars = need("kafka").find_folder().expect("it runs").join("*");
    let java = need("java").path("java");
    let address = server.addresses();
    let client = move |action: &str, topic: &str| {
        let (class, arguments) = match action {
            "create" => ("TopicCommand", "--create --partitions 12"),
            "write" => (
                "ConsoleProducer",
                "--reader-property parse.key=true --reader-property parse.headers=true",
            ),
            "read" => (
                "consumer.ConsoleConsumer",
                "--from-beginning --formatter-property print.key=true \
                 --formatter-property print.headers=true",
            ),
            _ => ("consumer.group.ConsumerGroupCommand", "--describe --group"),
        };
        let mut command = clean_command(&java);
        command.args(["-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error"]);
        command.arg("-cp").arg(&jars).arg(format!("org.apache.kafka.tools.{class}"));
        command.args(["--bootstrap-server", &address[0]]).args(arguments.split_whitespace());
        command.args((action != "describe").then_some("--topic")).arg(topic);
        command
    };
    let broker = Broker::new(server, "topic={queue}", client).await;
    broker.check_all().await;

    let described = broker.run("describe", "althing-in", "");
    let rows = described.lines().map(|it| it.split_whitespace().collect::<Vec<_>>());
    let lags: BTreeSet<_> = rows.filter(|it| it.get(1) == Some(&"in")).map(|it| it[5]).collect();
    assert_eq!(lags, ["0"].into(), "{described}");

    // Java's producer adds to the partitions that the relay has chosen, so each key stays in one.
    broker.run("write", "out", &lines(1000..1000 + KEYS).concat());
    let consumer = broker.althing.queue("out").consumer().start().await.expect("it starts");
    let sent = [lines(0..ROWS), lines(1000..1000 + KEYS)].concat();
    let mut seen = Vec::new();
    while seen.len() < sent.len() {
        let delivery = receive(&consumer).await;
        seen.extend(Some(line(delivery.message())).filter(|it| !seen.contains(it)));
        delivery.done().detach();
    }
    consumer.close().await;
    assert_eq!(by_key(seen), by_key(sent));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs python-clients, rabbitmq"]
async fn rabbitmq_beside_pika() {
    let server = servers::rabbitmq().expect("it is installed");
    let client = script(&server);
    Broker::new(server, "exchange=shop&queue={queue}", client).await.check_all().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs nats, python-clients"]
async fn nats_beside_nats_py() {
    let server = servers::nats().expect("it is installed");
    let client = script(&server);
    let broker = Broker::new(server, "subject={queue}.{key}", client).await;
    broker.check_all().await;

    // Two queues share a stream, which would take the second message for a duplicate.
    let althing = connect(&broker.url.replace("subject=", "subject=in.")).await;
    for (queue, stored) in [("a", 1), ("b", 1), ("a", 0), ("b", 0)] {
        let sent = althing.queue(queue).send(Message::new(queue).id("7").key("a. *")).await;
        assert_eq!(sent.expect("it is sent").stored, stored, "{queue}");
    }
    let consumer = althing.queue("b").consumer().start().await.expect("it starts");
    assert_eq!(*receive(&consumer).await.message(), Message::new("b").id("7").key("a. *"));
}

fn script(server: &Deployment) -> impl Fn(&str, &str) -> Command + use<> {
    let python = program("python-clients");
    let url = server.url();
    move |action: &str, name: &str| {
        let mut command = clean_command(&python);
        command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/brokers.py"));
        command.args([&url, action, name]);
        command
    }
}

/// The rows of the outbox.
const ROWS: usize = 600;

/// Returns messages in the form of `clients/brokers.py`.
fn lines(numbers: std::ops::Range<usize>) -> Vec<String> {
    numbers.map(|it| format!("id:m{it},x-shop:ü {it}\tk{}\t{it}\n", it % KEYS)).collect()
}

fn line(Message { id, key, headers, body, .. }: &Message) -> String {
    let [id, key] = [id, key].map(|it| it.clone().unwrap_or_default());
    format!("id:{id},x-shop:{}\t{key}\t{}\n", headers["x-shop"], String::from_utf8_lossy(body))
}

fn by_key(lines: impl IntoIterator<Item = String>) -> BTreeMap<String, Vec<String>> {
    let mut keys = BTreeMap::<_, Vec<_>>::new();
    for line in lines {
        keys.entry(line.split('\t').nth(1).expect("a key").to_owned()).or_default().push(line);
    }
    keys
}

async fn receive(consumer: &Consumer) -> Delivery {
    timeout(TEST_TIMEOUT, consumer.receive()).await.expect("one arrives").expect("a message")
}

struct Broker<C> {
    althing: Althing,
    url: String,
    /// Returns the broker's own client for an action and a name.
    client: C,
    site: Site,
    _server: Deployment,
}

impl<C: Fn(&str, &str) -> Command> Broker<C> {
    async fn new(server: Deployment, options: &str, client: C) -> Self {
        let separator = if server.url().contains('?') { '&' } else { '?' };
        let url = format!("{}{separator}{options}", server.url());
        Self { althing: connect(&url).await, url, client, site: Site::new(), _server: server }
    }

    async fn check_all(&self) {
        self.a_missing_name_is_an_error_and_stays_missing().await;
        for name in ["out", "in", "bad", "graves"] {
            self.run("create", name, "");
        }
        self.rows_arrive_in_order_while_the_relay_is_killed().await;
        self.what_others_send_takes_effect_once_while_consumers_change().await;
        self.a_dead_message_stays_until_it_has_a_place().await;
    }

    fn run(&self, action: &str, name: &str, input: &str) -> String {
        std::fs::write(self.site.path("input"), input).expect("a file");
        let input = File::open(self.site.path("input")).expect("it exists");
        let output = (self.client)(action, name).stdin(input).output().expect("it starts");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).expect("text")
    }

    /// Returns the first `count` different messages, as the broker's own client reads them.
    async fn read(&self, name: &str, count: usize) -> Vec<String> {
        let file = File::create(self.site.path(name)).expect("a file");
        let start = Instant::now();
        let _reader = Process::spawn((self.client)("read", name).stdout(file));
        loop {
            let text = self.site.file(name);
            let mut known = BTreeSet::new();
            let found =
                text.split_inclusive('\n').filter(|it| it.ends_with('\n') && it.contains('\t'));
            let found: Vec<_> = found.filter(|it| known.insert(*it)).map(str::to_owned).collect();
            if found.len() >= count {
                return found;
            }
            assert!(start.elapsed() < TEST_TIMEOUT, "{} of {count} arrive", found.len());
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn database(&self, name: &str) -> (String, Connection) {
        let url = format!("sqlite:{}", self.site.path(name).display());
        Outbox::open(&url).await.expect("it opens").create_tables().await.expect("tables");
        (url, Connection::open(self.site.path(name)).expect("it exists"))
    }

    async fn a_missing_name_is_an_error_and_stays_missing(&self) {
        let queue = self.althing.queue("out");
        let error = queue.send(Message::new("a").key("k")).await.expect_err("it has no place");
        assert!(["`out", "'shop'"].iter().any(|name| error.message().contains(name)), "{error}");
        assert!(error.next_step().is_some_and(|it| it.contains("correct the URL")), "{error}");
        let error = queue.consumer().start().await.expect_err("there is nothing to read");
        assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");
    }

    async fn rows_arrive_in_order_while_the_relay_is_killed(&self) {
        let (from, shop) = self.database("shop.db").await;
        let relay = || {
            let arguments = ["--from", &from, "--to", &self.url, "--lease", "200ms"];
            Process::spawn(althing().args(["outbox", "relay"]).args(arguments))
        };
        let insert = "WITH RECURSIVE n(i) AS (SELECT ?1 UNION ALL SELECT i + 1 FROM n WHERE i < ?2)
            INSERT INTO althing_outbox (queue, id, order_key, headers, body)
            SELECT 'out', 'm' || i, 'k' || (i % ?3), 'x-shop:ü ' || i, '' || i FROM n";
        for first in (0..ROWS as u32).step_by(50) {
            shop.execute(insert, [first, first + 49, KEYS as u32]).expect("the rows are stored");
            let _killed = relay();
            sleep(Duration::from_millis(rand::random_range(50..500))).await;
        }
        let _relay = relay();
        assert_eq!(by_key(self.read("out", ROWS).await), by_key(lines(0..ROWS)));
    }

    /// Every message is sent twice. A second consumer joins and the first leaves meanwhile.
    async fn what_others_send_takes_effect_once_while_consumers_change(&self) {
        let sent = lines(0..200);
        let (_, database) = self.database("inbox.db").await;
        self.run("write", "in", &[&sent[..150], &sent[..]].concat().concat());
        let queue = self.althing.queue("in");
        let effects = std::sync::Mutex::new(Vec::new());
        let count = || effects.lock().expect("no panic").len();
        let consume = async |from: usize, until: usize| {
            while count() < from {
                sleep(Duration::from_millis(10)).await;
            }
            let backoff = Duration::from_millis(10);
            let builder = queue.consumer().lease(Duration::from_secs(10)).backoff(backoff, backoff);
            let consumer = builder.attempts(100).prefetch(20).start().await.expect("it starts");
            while count() < until || until == sent.len() && !self.is_drained("in").await {
                let received = timeout(Duration::from_millis(100), consumer.receive()).await;
                let Ok(delivery) = received.map(|it| it.expect("a message")) else { continue };
                // A dropped delivery is retried, ahead of the later ones with its key.
                if rand::random_ratio(9, 10) {
                    let is_new = Inbox::new("in").accept_blocking(&database, delivery.message());
                    let effect = is_new.expect("an ID").then(|| line(delivery.message()));
                    effects.lock().expect("no panic").extend(effect);
                    delivery.done().detach();
                }
                sleep(Duration::from_millis(if count() < 120 { 25 } else { 0 })).await;
            }
            consumer.close().await;
        };
        let both = async { tokio::join!(consume(0, 120), consume(20, sent.len())) };
        assert!(timeout(2 * TEST_TIMEOUT, both).await.is_ok(), "{} have taken effect", count());
        assert_eq!(by_key(effects.into_inner().expect("no panic")), by_key(sent));
    }

    async fn is_drained(&self, queue: &str) -> bool {
        self.althing.queue(queue).counts().await.expect("counts").unfinished() == 0
    }

    async fn a_dead_message_stays_until_it_has_a_place(&self) {
        let sent = [&lines(0..1)[..], &lines(KEYS..KEYS + 1)].concat();
        self.run("write", "bad", &sent.concat());
        for (option, next) in [("", None), ("&dead-to=graves", Some(&sent[1]))] {
            let queue = connect(&format!("{}{option}", self.url)).await.queue("bad");
            let consumer = queue.consumer().start().await.expect("it starts");
            let delivery = receive(&consumer).await;
            assert_eq!(line(delivery.message()), sent[0]);
            delivery.reject("no such customer").await.expect("the outcome is stored");
            let wait = if next.is_some() { TEST_TIMEOUT } else { Duration::from_millis(500) };
            let found = timeout(wait, consumer.receive()).await.ok();
            assert_eq!(found.map(|it| line(it.expect("a message").message())).as_ref(), next);
            consumer.close().await;
        }
        let copy = self.read("graves", 1).await.remove(0);
        for part in ["id:m0", "x-shop:ü 0", "althing-reason:no such customer", "\tk0\t0\n"] {
            assert!(copy.contains(part), "{copy}");
        }
    }
}
