//! The relay to a Kafka topic of many partitions, and a consumer of it, beside the bare client.
//!
//! Each side moves the same rows from an outbox in PostgreSQL to a new topic, with key and ID, and
//! then reads them in a consumer group. A consumer's time starts at its first record, because the
//! wait to join the group would hide a difference.

use std::time::{Duration, Instant};

use althing::queue::engine::BATCH_MESSAGES_MAX;
use althing_conformance::{connect, servers};
use anyhow::{Context as _, Result, anyhow, ensure};
use clap::Args;
use comfy_table::Table;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord, Producer as _};

use super::kafka::config;
use super::{Plan, consume, median, postgres, relay, wait_until_finished};
use crate::warn_if_unoptimized;

const KEYS: i64 = 10_000;

/// Options of the benchmark of a topic.
#[derive(Args, Clone, Debug)]
pub(crate) struct Options {
    /// Messages per round
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u32).range(1..))]
    messages: u32,
    /// Partitions of each topic
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(i32).range(1..=1000))]
    partitions: i32,
    /// Number of rounds after one to warm up; each round runs both sides once
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    warn_if_unoptimized();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let database = servers::postgres().context("PostgreSQL is not installed")?;
    let broker = servers::kafka().context("Kafka is not installed")?;
    let servers = Servers { database: database.url(), broker: broker.url() };
    let mut rounds = Vec::new();
    for round in 0..=options.rounds {
        let mut times = [[Duration::ZERO; 2]; 2];
        for side in if round % 2 == 0 { [0, 1] } else { [1, 0] } {
            let queue = format!("side{side}-{round}");
            let count = options.messages as usize;
            let plan = Plan { queue, count, batch: BATCH_MESSAGES_MAX, body: vec![b'x'; 100] };
            times[side] = runtime.block_on(async {
                servers.create_topic(&plan.queue, options.partitions).await?;
                if side == 0 { servers.althing(&plan).await } else { servers.bare(&plan).await }
            })?;
        }
        eprintln!("round {round}: Althing {:.2?}, bare {:.2?}", times[0], times[1]);
        rounds.extend((round > 0).then_some(times.map(|side| side.map(|it| it.as_secs_f64()))));
    }
    let mut table = Table::new();
    table.set_header(["step", "althing", "bare", "ratio"]);
    for (step, name) in ["relay", "consume"].into_iter().enumerate() {
        let rate = |side: usize| {
            let seconds = median(rounds.iter().map(|it| it[side][step]));
            format!("{:.0}", f64::from(options.messages) / seconds)
        };
        let ratio = median(rounds.iter().map(|it| it[1][step] / it[0][step]));
        table.add_row([name.to_owned(), rate(0), rate(1), format!("{ratio:.2}")]);
    }
    println!("{table}");
    Ok(())
}

/// The URLs of PostgreSQL and Kafka.
struct Servers {
    database: String,
    broker: String,
}

impl Servers {
    async fn create_topic(&self, name: &str, partitions: i32) -> Result<()> {
        let queue = connect(&self.plain_url()).await.queue(name);
        let admin: AdminClient<_> = config(&self.broker).create()?;
        let topic = NewTopic::new(name, partitions, TopicReplication::Fixed(1));
        for created in admin.create_topics([&topic], &AdminOptions::new()).await? {
            created.map_err(|(_, code)| anyhow!("cannot create {name}: {code}"))?;
        }
        // The partitions and the coordinator of groups take a moment to start.
        for _ in 0..100 {
            if queue.counts().await.is_ok() {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(queue.counts().await.map(drop)?)
    }

    fn plain_url(&self) -> String {
        format!("{}?topic={{queue}}", self.broker)
    }

    async fn althing(&self, plan: &Plan) -> Result<[Duration; 2]> {
        let relayed = relay::measure(&self.database, &self.plain_url(), plan, Some(KEYS)).await?;
        let queue = connect(&self.plain_url()).await.queue(&plan.queue);
        let consumed = consume(&queue, plan).await?.elapsed();
        wait_until_finished(&queue).await?;
        Ok([relayed, consumed])
    }

    async fn bare(&self, plan: &Plan) -> Result<[Duration; 2]> {
        Ok([self.bare_relay(plan).await?, self.bare_consumer(plan)?])
    }

    /// Reads a batch, waits until Kafka has it, and deletes it.
    async fn bare_relay(&self, plan: &Plan) -> Result<Duration> {
        let mut config = config(&self.broker);
        config.set("enable.idempotence", "true").set("partitioner", "murmur2_random");
        let producer: FutureProducer = config.set("linger.ms", "1").create()?;
        producer.client().fetch_metadata(Some(&plan.queue), Duration::from_secs(10))?;
        relay::fill(&self.database, plan, Some(KEYS)).await?;
        let client = postgres::connect(&self.database).await?;
        // The table has no statistics yet.
        client.batch_execute("SET enable_seqscan = off; SET enable_bitmapscan = off").await?;
        let oldest = "SELECT seq, queue, body, id, order_key FROM althing_outbox ORDER BY seq";
        let oldest = client.prepare(&format!("{oldest} LIMIT {}", plan.batch)).await?;
        let delete = client.prepare("DELETE FROM althing_outbox WHERE seq = ANY ($1)").await?;
        let start = Instant::now();
        let mut left = plan.count;
        while left > 0 {
            let rows = client.query(&oldest, &[]).await?;
            ensure!(!rows.is_empty(), "{left} rows are missing");
            let deliveries = rows.iter().map(|row| {
                let id = Header { key: "id", value: Some(row.get::<_, &str>(3)) };
                let record = FutureRecord::to(row.get(1)).payload(row.get::<_, &[u8]>(2));
                let record = record.key(row.get::<_, &str>(4));
                let record = record.headers(OwnedHeaders::new().insert(id));
                producer.send_result(record).map_err(|(error, _)| error)
            });
            for delivery in deliveries.collect::<Result<Vec<_>, _>>()? {
                delivery.await?.map_err(|(error, _)| error)?;
            }
            let sequences: Vec<i64> = rows.iter().map(|row| row.get(0)).collect();
            client.execute(&delete, &[&sequences]).await?;
            left -= rows.len();
        }
        Ok(start.elapsed())
    }

    /// Commits after each batch.
    fn bare_consumer(&self, plan: &Plan) -> Result<Duration> {
        let mut config = config(&self.broker);
        config.set("group.id", &plan.queue).set("enable.auto.commit", "false");
        // By default, a full queue pauses fetching for a second.
        config.set("auto.offset.reset", "earliest").set("fetch.queue.backoff.ms", "10");
        let consumer: BaseConsumer = config.set("fetch.wait.max.ms", "100").create()?;
        consumer.subscribe(&[&plan.queue])?;
        let mut start = None;
        for number in 1..=plan.count {
            // A poll also ends at a rebalance.
            (0..10).find_map(|_| consumer.poll(Duration::from_secs(5))).context("none comes")??;
            start.get_or_insert_with(Instant::now);
            if number % plan.batch == 0 || number == plan.count {
                consumer.commit_consumer_state(CommitMode::Sync)?;
            }
        }
        Ok(start.context("no message")?.elapsed())
    }
}
