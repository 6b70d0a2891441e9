//! Sessions that expire without a client: in the simulator, and then on a real node.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use althing_replication::{Config, Context, Replicated, StateMachine};
use althing_sim::machine::simulate;

althing_sim::move_real_clock!();

/// The end, the ID and the user of each session.
#[derive(Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
struct Sessions(BTreeSet<(SystemTime, u64, String)>);

impl StateMachine for Sessions {
    /// A user, and the seconds for which a new session lasts.
    type Command = (String, u32);
    type Output = u64;
    const NAME: &str = "sessions";

    fn apply_with(&mut self, (user, seconds): (String, u32), context: Context) -> u64 {
        let end = context.time + Duration::from_secs(seconds.into());
        self.0.insert((end, context.index, user));
        context.index
    }

    fn wake_at(&self) -> Option<SystemTime> {
        self.0.first().map(|(end, ..)| *end)
    }

    fn wake(&mut self, context: Context) {
        self.0 = self.0.split_off(&(context.time, u64::MAX, String::new()));
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // A session lasts a minute at most, so the ends of all are within one.
    let is_fresh = |sessions: &Sessions| {
        let ends = sessions.0.first().zip(sessions.0.last());
        ends.is_none_or(|(first, last)| last.0 <= first.0 + Duration::from_secs(60))
    };
    simulate(0..6, |random, _| ("guest".to_owned(), random.below(61) as u32), is_fresh)?;

    let folder = tempfile::tempdir()?;
    let address = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let config = Config::new(folder.path(), "a", [format!("a={address}")]);
    let node = Replicated::<Sessions>::open(config).await?;

    let mut changes = node.changes();
    println!("session {} is open", node.propose(&("guest".to_owned(), 1)).await?);
    while !node.read(|sessions| sessions.0.is_empty()).await? {
        changes.changed().await?;
    }
    println!("it has expired");
    Ok(node.shutdown().await?)
}
