//! A user's machine on real nodes.

mod calls;
mod identity;
mod mistakes;
mod processes;
mod released;
mod time;

use std::time::{Duration, Instant};

use althing_replication::{Config, Consensus, Error, ErrorKind, Replicated, StateMachine};
use althing_testbed::{TEST_TIMEOUT, free_port};
use futures_util::future::join_all;
use tempfile::TempDir;

const NAMES: [&str; 3] = ["a", "b", "c"];

/// That of the example.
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

struct Cluster {
    folder: TempDir,
    members: [String; 3],
    protocol: Consensus,
}

impl Cluster {
    fn new(protocol: Consensus) -> Self {
        let members = NAMES.map(|name| format!("{name}=127.0.0.1:{}", free_port()));
        Self { folder: tempfile::tempdir().expect("a temporary folder"), members, protocol }
    }

    fn data(&self, name: &str) -> std::path::PathBuf {
        self.folder.path().join(format!("data-{name}"))
    }

    fn config(&self, name: &str) -> Config {
        Config::new(self.data(name), name, &self.members)
            .protocol(self.protocol)
            .request_timeout(TEST_TIMEOUT)
            .compare_every(Duration::from_millis(200))
    }

    async fn open_all<M: StateMachine>(
        &self,
        change: impl Fn(Config) -> Config,
    ) -> [Replicated<M>; 3] {
        let nodes = join_all(NAMES.map(|name| open(change(self.config(name))))).await;
        for node in &nodes {
            until("all have started", async || {
                node.status().members.iter().all(|it| it.version.is_some())
            })
            .await;
        }
        nodes.try_into().expect("there are three")
    }

    /// Prepares an empty `c` to join.
    async fn replace_c<M: StateMachine>(&self, through: &Replicated<M>) {
        std::fs::remove_dir_all(self.data("c")).expect("it exists");
        through.remove_member("c").await.expect("it is a member");
        through.add_member(&self.members[2][2..]).await.expect("the address is free");
    }
}

async fn open<M: StateMachine>(config: Config) -> Replicated<M> {
    Replicated::open(config).await.expect("it opens")
}

async fn stopped<M: StateMachine>(node: &Replicated<M>) -> Result<(), Error> {
    tokio::time::timeout(TEST_TIMEOUT, node.stopped()).await.expect("it stops by itself")
}

async fn until(what: &str, is_so: impl AsyncFn() -> bool) {
    let start = Instant::now();
    while !is_so().await {
        assert!(start.elapsed() < TEST_TIMEOUT, "waiting until {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[track_caller]
fn fails<T: std::fmt::Debug>(result: Result<T, Error>, kind: ErrorKind, part: &str) {
    let error = result.expect_err(part);
    assert!(error.kind() == kind && error.to_string().contains(part), "{error:?}");
}
