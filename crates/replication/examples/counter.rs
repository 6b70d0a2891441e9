//! A durable counter: `counter raft a a=HOST:PORT b=HOST:PORT c=HOST:PORT`. Type numbers to add.

use althing_replication::{Config, Replicated, StateMachine};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(i64);

impl StateMachine for Counter {
    type Command = i64;
    type Output = i64;

    fn apply(&mut self, amount: i64) -> i64 {
        self.0 = self.0.saturating_add(amount);
        self.0
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let words = Vec::from_iter(std::env::args().skip(1));
    let [protocol, name, members @ ..] = &words[..] else { Err("give a protocol and a name")? };
    let config = Config::new(format!("data-{name}"), name, members).protocol(protocol.parse()?);
    let counter = Replicated::<Counter>::open(config.join(std::env::var("JOIN").is_ok())).await?;
    for line in std::io::stdin().lines() {
        println!("{}", counter.propose(&line?.parse()?).await?);
    }
    Ok(counter.stopped().await?)
}
