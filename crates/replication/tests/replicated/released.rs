//! The folders that the releases have written for a user's machine.

use std::path::Path;
use std::process::Command;

use althing_replication::{Config, Replicated, StateMachine};
use althing_testbed::free_port;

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

/// `recorder/counter.rs`, beside the fixtures, has added the numbers from 1 to 25.
#[tokio::test]
async fn a_stored_machine_keeps_its_state_and_its_ids() -> Result<(), althing_replication::Error> {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../cli/tests/released");
    for release in ["53f0baca", "2974415f"] {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let mut tar = Command::new("tar");
        tar.args(["--no-same-owner", "-xzf"]).arg(fixtures.join(release).join("machine.tar.gz"));
        assert!(tar.current_dir(&folder).status().is_ok_and(|status| status.success()));

        let members = [format!("a=127.0.0.1:{}", free_port())];
        let counter = Replicated::<Counter>::open(Config::new(folder.path(), "a", members)).await?;
        assert_eq!(counter.propose_once("add-3", &3).await?, 6, "{release}");
        assert_eq!(counter.propose_once("add-25", &25).await?, 325, "{release}");
        assert_eq!(counter.propose(&1).await?, 326, "{release}");
        counter.shutdown().await?;
    }
    Ok(())
}
