//! `counter FOLDER HOST:PORT` adds the numbers from 1 to 25, each with an ID, and dies.

use althing_replication::{Config, Replicated, StateMachine};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(i64);

impl StateMachine for Counter {
    type Command = i64;
    type Output = i64;

    fn apply(&mut self, amount: i64) -> i64 {
        self.0 += amount;
        self.0
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let words = Vec::from_iter(std::env::args().skip(1));
    let [folder, address] = &words[..] else { Err("give a folder and an address")? };
    let century = std::time::Duration::from_secs(100 * 365 * 24 * 3600);
    let config = Config::new(folder, "a", [format!("a={address}")]);
    let config = config.snapshot_every(10).id_retention(century);
    let counter = Replicated::<Counter>::open(config).await?;

    for amount in 1..=25 {
        counter.propose_once(&format!("add-{amount}"), &amount).await?;
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    std::process::exit(0)
}
