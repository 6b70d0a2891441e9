//! A counter on Althing: `althing-side PROTOCOL OWN_ADDRESS ADDRESS...`.
//!
//! `bench/replication.py` describes its input and its output.

use std::error::Error;
use std::time::{Duration, Instant};

use althing_replication::{Config, Replicated, StateMachine};
use tokio::task::JoinSet;

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl StateMachine for Counter {
    type Command = u8;
    type Output = u64;

    fn apply(&mut self, amount: u8) -> u64 {
        self.0 += u64::from(amount);
        self.0
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let words = Vec::from_iter(std::env::args().skip(1));
    let [protocol, own, addresses @ ..] = &words[..] else { Err("give a protocol and addresses")? };
    let members = addresses.iter().map(|it| format!("{it}={it}"));
    let config = Config::new("data", own, members).protocol(protocol.parse()?);
    let counter = Replicated::<Counter>::open(config).await?;
    let leads = || counter.leader().borrow().as_ref() == Some(own);
    for line in std::io::stdin().lines() {
        let line = line?;
        if !leads() {
            println!("follower");
            continue;
        }
        let (proposers, seconds) = line.split_once(' ').ok_or("give proposers and seconds")?;
        let start = Instant::now();
        let end = start + Duration::from_secs_f64(seconds.parse()?);
        let tasks = (0..proposers.parse::<u32>()?).map(|_| propose_until(counter.clone(), end));
        let times = JoinSet::from_iter(tasks).join_all().await;
        let elapsed = start.elapsed().as_secs_f64();
        assert!(leads(), "the leader has changed");
        let mut times = times.concat();
        times.sort_unstable();
        let median = times[times.len() / 2].as_secs_f64();
        println!("{} {elapsed} {median} {}", times.len(), counter.read(|it| it.0).await?);
    }
    Ok(())
}

async fn propose_until(counter: Replicated<Counter>, end: Instant) -> Vec<Duration> {
    let mut times = Vec::new();
    let mut last = 0;
    loop {
        let sent = Instant::now();
        if sent >= end {
            return times;
        }
        let output = counter.propose(&1).await.expect("a proposal has failed");
        times.push(sent.elapsed());
        assert!(output > last, "the output has not grown");
        last = output;
    }
}
