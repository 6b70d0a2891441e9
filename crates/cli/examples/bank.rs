//! Transfers money between a PostgreSQL and a MariaDB server that this program starts. With
//! `--chaos` it repeatedly kills the servers and the coordinator.
//!
//!     cargo run --release -F servers --example bank -- --seconds 60 --clients 100 --chaos
//!
//! At the end it checks that every transfer is in both databases or in neither, that the total is
//! unchanged, and that no transaction is still prepared. It exits with 1 if a check fails.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use althing_conformance::bank::{Bank, CoordinatorProcess, Decider, run_coordinator_if_child};
use althing_conformance::{Deployment, TEST_TIMEOUT};
use clap::Parser;

/// Transfers money between two databases, optionally under crashes.
#[derive(Parser)]
struct Arguments {
    /// How long to run
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Number of concurrent clients
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=300))]
    clients: u32,
    /// Kill the coordinator and the databases at random times
    #[arg(long)]
    chaos: bool,
    /// Where the commit decision is recorded
    #[arg(long, default_value = "mariadb", value_parser = ["log", "postgres", "mariadb"])]
    decider: String,
}

fn main() -> ExitCode {
    if let Some(code) = run_coordinator_if_child() {
        return code;
    }
    let arguments = Arguments::parse();
    let runtime = tokio::runtime::Runtime::new().expect("the runtime starts");
    runtime.block_on(async {
        tokio::select! {
            code = run(&arguments) => code,
            // Dropping the `run` future stops the servers.
            _ = tokio::signal::ctrl_c() => ExitCode::from(130),
        }
    })
}

async fn transfers(bank: &Bank) -> String {
    bank.in_postgres("SELECT COUNT(*) FROM journal").await.concat()
}

fn restart(server: &mut Deployment) {
    for node in server.nodes() {
        node.kill();
        node.start();
    }
}

async fn run(arguments: &Arguments) -> ExitCode {
    println!("starting PostgreSQL and MariaDB");
    let Some(mut bank) = Bank::open().await else { return ExitCode::FAILURE };
    let decider = match &*arguments.decider {
        "postgres" => Decider::Postgres,
        "mariadb" => Decider::MariaDb,
        _ => Decider::Log,
    };
    let log = bank.log("decisions");
    let start =
        |bank: &Bank| CoordinatorProcess::start(bank, &log, decider, arguments.clients, None);
    let mut coordinator = start(&bank);
    let began = Instant::now();
    let duration = Duration::from_secs(arguments.seconds);
    let mut kills = [0; 3];
    let mut last_report = Instant::now();
    while began.elapsed() < duration {
        let before = transfers(&bank).await;
        if arguments.chaos {
            let victim = rand::random_range(0..3);
            kills[victim] += 1;
            match victim {
                0 => {
                    coordinator.kill();
                    coordinator = start(&bank);
                }
                1 => restart(&mut bank.postgres),
                _ => restart(&mut bank.mysql),
            }
        }
        // Transfers must resume after any crash.
        let killed = Instant::now();
        while transfers(&bank).await == before {
            if killed.elapsed() > TEST_TIMEOUT {
                println!("FAILED: no transfer committed for {TEST_TIMEOUT:?}");
                return ExitCode::FAILURE;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let pause = Duration::from_millis(rand::random_range(0..2_000));
        tokio::time::sleep(pause.min(duration.saturating_sub(began.elapsed()))).await;
        if last_report.elapsed() > Duration::from_secs(5) {
            last_report = Instant::now();
            println!("{:>4} s: {} transfers", began.elapsed().as_secs(), transfers(&bank).await);
        }
    }
    println!("the last coordinator: {}", coordinator.finish().await);
    let transactions = bank.transactions(&log).await;
    bank.settle(&transactions).await;
    let [coordinator, postgres, mysql] = kills;
    println!("killed: the coordinator {coordinator}, PostgreSQL {postgres}, MariaDB {mysql} times");
    let totals = bank.totals().await;
    let prepared = bank.prepared().await;
    println!("sums: {} in PostgreSQL, {} in MariaDB", totals[0], totals[1]);
    println!("still prepared: {prepared:?}");
    match bank.check().await {
        Ok(count) if prepared.is_empty() => {
            println!("{count} transfers, each in both databases; the total is unchanged");
            ExitCode::SUCCESS
        }
        Ok(_) => ExitCode::FAILURE,
        Err(wrong) => {
            println!("FAILED: {wrong}");
            ExitCode::FAILURE
        }
    }
}
