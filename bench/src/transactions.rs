//! Transaction benchmark: transfers between two PostgreSQL servers that share this machine's disk
//! and cores.
//!
//! There are two baselines. Two independent commits show the cost of atomicity. Serial two-phase
//! commit, with one log fsync per transaction, shows the usual implementation.

use std::fs::File;
use std::io::Write as _;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use althing::transaction::{Postgres, Protocol, Transactions};
use althing_conformance::{Deployment, TEST_TIMEOUT, servers};
use anyhow::{Context as _, Result};
use clap::Args;
use comfy_table::Table;
use futures_util::future::{BoxFuture, try_join};
use serde_json::json;
use tokio::task::JoinSet;
use tokio_postgres::{Client, NoTls};

use crate::latency::LatencyStats;
use crate::{Output, warn_if_unoptimized};

/// Options of the transaction benchmark.
#[derive(Args, Clone, Debug)]
pub(crate) struct Plan {
    /// Numbers of concurrent clients, one measurement each
    #[arg(long, value_delimiter = ',', default_value = "1,8",
          value_parser = clap::value_parser!(u32).range(1..=100))]
    clients: Vec<u32>,
    /// Number of rounds; each round runs every method once
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Seconds per run
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
}

/// Rows per database. There are enough that clients rarely update the same row.
const ACCOUNTS: u32 = 10_000;

/// Unmeasured time at the start of a run, while connections are opened and warmed up.
const WARM_UP: Duration = Duration::from_millis(500);

/// A way to commit a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CommitMethod {
    Independent,
    Serial,
    Ours,
    WaitForAll,
    LogDecides,
}

impl CommitMethod {
    const ALL: [Self; 5] =
        [Self::Independent, Self::Serial, Self::Ours, Self::WaitForAll, Self::LogDecides];

    /// Returns the label in the table output.
    const fn label(self) -> &'static str {
        match self {
            Self::Independent => "two commits, not atomic",
            Self::Serial => "naive two-phase commit",
            Self::Ours => "Althing, LastAgent",
            Self::WaitForAll => "Althing, LastAgent with wait_for_all",
            Self::LogDecides => "Althing, TwoPhase",
        }
    }

    /// Returns the value in the JSON output.
    const fn name(self) -> &'static str {
        match self {
            Self::Independent => "two commits, not atomic",
            Self::Serial => "2PC one by one, log synced for each",
            Self::Ours => "althing",
            Self::WaitForAll => "althing, until all have committed",
            Self::LogDecides => "althing, the log decides",
        }
    }
}

/// The result for one method and client count.
struct Run {
    clients: u32,
    method: CommitMethod,
    figures: LatencyStats,
    /// WAL fsyncs of both servers per transfer.
    syncs: f64,
}

/// Both servers, and the decision log of the serial baseline.
struct Setup {
    servers: [Deployment; 2],
    log: Arc<Mutex<File>>,
    folder: tempfile::TempDir,
}

/// Althing's coordinator and connections for one run. Dropping it closes the connections, which
/// makes the servers flush their statistics.
#[derive(Clone)]
struct AlthingHandles {
    databases: [Postgres; 2],
    transactions: Transactions,
}

pub(crate) fn run(plan: &Plan) -> Result<()> {
    warn_if_unoptimized();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let runs = runtime.block_on(async {
        let setup = Setup::open().await?;
        let mut runs = Vec::new();
        for clients in &plan.clients {
            let mut figures = vec![Vec::new(); CommitMethod::ALL.len()];
            let mut syncs = vec![0.0; CommitMethod::ALL.len()];
            for _ in 0..plan.rounds {
                for (index, method) in CommitMethod::ALL.into_iter().enumerate() {
                    let before = setup.wal_fsync_count().await?;
                    let (found, count) = setup.run_load(method, *clients, plan.seconds).await?;
                    syncs[index] += (setup.wal_fsync_count().await? - before) / count as f64;
                    figures[index].extend(found);
                }
            }
            for ((method, figures), syncs) in CommitMethod::ALL.into_iter().zip(&figures).zip(syncs)
            {
                let figures = LatencyStats::median(figures).context("no transfer completed")?;
                eprintln!("{clients} clients, {}: {figures:?}", method.label());
                let syncs = syncs / f64::from(plan.rounds);
                runs.push(Run { clients: *clients, method, figures, syncs });
            }
        }
        anyhow::Ok(runs)
    })?;
    match plan.output {
        Output::Table => print!("{}", table(&runs)),
        Output::Json => println!("{}", json(&runs)),
    }
    Ok(())
}

impl Setup {
    async fn open() -> Result<Self> {
        let start = || servers::postgres_with(&["max_prepared_transactions=100"]);
        let servers =
            [start(), start()].map(|server| server.context("PostgreSQL is not installed"));
        let [one, two] = servers;
        let servers = [one?, two?];
        let accounts = format!(
            "CREATE TABLE accounts (id int PRIMARY KEY, sum bigint NOT NULL); \
             INSERT INTO accounts SELECT id, 0 FROM generate_series(0, {ACCOUNTS}) id; \
             VACUUM ANALYZE accounts"
        );
        for server in &servers {
            let client = connect_with_retry(server).await?;
            for statement in accounts.split("; ") {
                client.batch_execute(statement).await?;
            }
        }
        let folder = tempfile::tempdir()?;
        let log = Arc::new(Mutex::new(File::create(folder.path().join("usual"))?));
        Ok(Self { servers, log, folder })
    }

    async fn open_althing(&self) -> Result<AlthingHandles> {
        let databases = [
            Postgres::connect("one", &self.servers[0].url()).await?,
            Postgres::connect("two", &self.servers[1].url()).await?,
        ];
        let log = self.folder.path().join(format!("{:x}", rand::random::<u64>()));
        let builder = Transactions::with_log(format!("file:{}", log.display()));
        let builder = builder.database(&databases[0]).database(&databases[1]);
        Ok(AlthingHandles { transactions: builder.open().await?, databases })
    }

    /// Runs transfers for `seconds`. Returns the results and the total number of transfers.
    async fn run_load(
        &self,
        method: CommitMethod,
        clients: u32,
        seconds: u64,
    ) -> Result<(Option<LatencyStats>, usize)> {
        let ours = self.open_althing().await?;
        let mut transfers = Vec::new();
        for _ in 0..clients {
            transfers.push(self.transfer_fn(method, &ours).await?);
        }
        let start = Instant::now() + WARM_UP;
        let end = start + Duration::from_secs(seconds);
        let mut tasks = JoinSet::new();
        for mut transfer_fn in transfers {
            tasks.spawn(async move {
                let mut times = Vec::new();
                let mut count = 0;
                while Instant::now() < end {
                    let began = Instant::now();
                    transfer_fn().await?;
                    count += 1;
                    if began >= start {
                        times.push(began.elapsed());
                    }
                }
                anyhow::Ok((times, count))
            });
        }
        let mut times = Vec::new();
        let mut count = 0;
        while let Some(task) = tasks.join_next().await {
            let (of_one, moves) = task.context("a client panicked")??;
            times.extend(of_one);
            count += moves;
        }
        let elapsed = start.elapsed();
        // Finish this run's background commits, so that they do not slow down the next run.
        ours.transactions.wait_idle(TEST_TIMEOUT).await;
        drop(ours);
        tokio::time::sleep(Duration::from_millis(300)).await;
        Ok((LatencyStats::new(times, elapsed), count))
    }

    /// Returns a closure that makes one transfer per call.
    async fn transfer_fn(
        &self,
        method: CommitMethod,
        ours: &AlthingHandles,
    ) -> Result<Box<dyn FnMut() -> BoxFuture<'static, Result<()>> + Send>> {
        if matches!(method, CommitMethod::Independent | CommitMethod::Serial) {
            let clients = Arc::new([
                connect_with_retry(&self.servers[0]).await?,
                connect_with_retry(&self.servers[1]).await?,
            ]);
            let log = self.log.clone();
            return Ok(Box::new(move || {
                let clients = clients.clone();
                let log = log.clone();
                match method {
                    CommitMethod::Independent => Box::pin(transfer_independently(clients)),
                    _ => Box::pin(transfer_with_serial_2pc(clients, log)),
                }
            }));
        }
        let ours = ours.clone();
        Ok(Box::new(move || Box::pin(transfer_with_althing(ours.clone(), method))))
    }

    /// Returns the total number of WAL fsyncs of both servers.
    async fn wal_fsync_count(&self) -> Result<f64> {
        let mut syncs = 0.0;
        for server in &self.servers {
            let client = connect_with_retry(server).await?;
            let row = client.query_one("SELECT wal_sync::float8 FROM pg_stat_wal", &[]).await?;
            syncs += row.get::<_, f64>(0);
        }
        Ok(syncs)
    }
}

async fn connect_with_retry(server: &Deployment) -> Result<Client> {
    let began = Instant::now();
    loop {
        match tokio_postgres::connect(&server.url(), NoTls).await {
            Ok((client, connection)) => {
                tokio::spawn(connection);
                return Ok(client);
            }
            Err(error) if began.elapsed() > TEST_TIMEOUT => return Err(error.into()),
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

/// Returns the statement that all methods run.
fn update_statement(amount: i32) -> String {
    let account = rand::random_range(0..ACCOUNTS);
    format!("UPDATE accounts SET sum = sum + {amount} WHERE id = {account}")
}

/// Commits both updates concurrently. If one commit fails, money is lost.
async fn transfer_independently(clients: Arc<[Client; 2]>) -> Result<()> {
    let commit = async |client: &Client, amount| {
        client.batch_execute("BEGIN").await?;
        client.batch_execute(&update_statement(amount)).await?;
        client.batch_execute("COMMIT").await
    };
    try_join(commit(&clients[0], -1), commit(&clients[1], 1)).await?;
    Ok(())
}

/// Runs two-phase commit on one database after the other, with one log fsync per transaction.
async fn transfer_with_serial_2pc(clients: Arc<[Client; 2]>, log: Arc<Mutex<File>>) -> Result<()> {
    let id = format!("usual-{:x}", rand::random::<u128>());
    for (client, amount) in clients.iter().zip([-1, 1]) {
        client.batch_execute("BEGIN").await?;
        client.batch_execute(&update_statement(amount)).await?;
    }
    for client in clients.iter() {
        client.batch_execute(&format!("PREPARE TRANSACTION '{id}'")).await?;
    }
    let record = format!("{id} commit\n");
    let write = move || {
        let mut log = log.lock().expect("no panic");
        log.write_all(record.as_bytes()).and_then(|()| log.sync_data())
    };
    tokio::task::spawn_blocking(write).await??;
    for client in clients.iter() {
        client.batch_execute(&format!("COMMIT PREPARED '{id}'")).await?;
    }
    Ok(())
}

async fn transfer_with_althing(ours: AlthingHandles, method: CommitMethod) -> Result<()> {
    let AlthingHandles { databases, transactions } = ours;
    let protocol =
        if method == CommitMethod::LogDecides { Protocol::TwoPhase } else { Protocol::default() };
    let mut transaction = transactions.begin(protocol);
    let (from, to) = transaction.on_both(&databases[0], &databases[1]).await?;
    let statements = [update_statement(-1), update_statement(1)];
    try_join(
        transaction[from].batch_execute(&statements[0]),
        transaction[to].batch_execute(&statements[1]),
    )
    .await?;
    let committed = transaction.commit().await?;
    if method == CommitMethod::WaitForAll {
        committed.wait_for_all().await?;
    }
    Ok(())
}

fn table(runs: &[Run]) -> String {
    let mut table = Table::new();
    table.set_header(["CLIENTS", "VARIANT", "PER SECOND", "P50 US", "P99 US", "SYNCS"]);
    for run in runs {
        let LatencyStats { per_second, p50_us, p99_us } = run.figures;
        table.add_row([
            run.clients.to_string(),
            run.method.label().to_owned(),
            format!("{per_second:.0}"),
            format!("{p50_us:.0}"),
            format!("{p99_us:.0}"),
            format!("{:.2}", run.syncs),
        ]);
    }
    crate::report::align(table, &[1])
}

fn json(runs: &[Run]) -> serde_json::Value {
    let run = |run: &Run| {
        json!({
            "clients": run.clients,
            "transfer": run.method.name(),
            "per_second": run.figures.per_second,
            "p50_us": run.figures.p50_us,
            "p99_us": run.figures.p99_us,
            "syncs_of_the_databases": run.syncs,
        })
    };
    runs.iter().map(run).collect()
}
