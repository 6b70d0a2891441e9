//! Saves orders in PostgreSQL and sends an e-mail for each through RabbitMQ. This program starts
//! both servers, and kills them and its producers, relays and consumers at random.
//!
//!     cargo run --release -F servers --example orders -- --kills 100
//!
//! `cargo xtask test` installs the servers. `ALTHING_RABBITMQ` can name the folder of another
//! `rabbitmq-server`.
//!
//! At the end it checks that every order has exactly one e-mail, and fails if not. The code of the
//! three roles is in `crates/conformance/src/orders/roles.rs`.

use std::process::ExitCode;

use althing_conformance::orders::{Shop, run_if_child};
use althing_conformance::servers;
use clap::Parser;

/// Saves orders and sends their e-mails, under crashes.
#[derive(Parser)]
struct Arguments {
    /// How many processes to kill; every twentieth is a server
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(20..))]
    kills: u32,
}

fn main() -> ExitCode {
    if let Some(code) = run_if_child() {
        return code;
    }
    let arguments = Arguments::parse();
    let runtime = tokio::runtime::Runtime::new().expect("the runtime starts");
    runtime.block_on(async {
        tokio::select! {
            code = run(arguments.kills) => code,
            // Dropping the `run` future stops the servers.
            _ = tokio::signal::ctrl_c() => ExitCode::from(130),
        }
    })
}

async fn run(kills: u32) -> ExitCode {
    println!("starting PostgreSQL and RabbitMQ");
    let Some((database, broker)) = servers::postgres().zip(servers::rabbitmq()) else {
        return ExitCode::FAILURE;
    };
    let mut shop = Shop::open(database, broker).await;
    for kill in 1..=kills {
        if kill % 20 != 10 {
            shop.kill_process().await;
            continue;
        }
        shop.kill_server(kill % 40 == 30).await;
        let orders = shop.count("orders").await;
        let emails = shop.count("emails").await;
        println!("{kill:>4} kills: {orders} orders, {emails} e-mails");
    }
    let counts: Vec<_> = shop.kills.iter().map(|(name, count)| format!("{name} {count}")).collect();
    println!("killed: {}", counts.join(", "));
    println!("{}", shop.finish().await);
    ExitCode::SUCCESS
}
