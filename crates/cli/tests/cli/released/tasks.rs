//! Finishes the tasks and flows that the Python package of a release has sent.

use althing::Althing;
use althing::tasks::Task;
use althing::work::{Failure, Worker};
use althing_conformance::TEST_TIMEOUT;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::work::Stored;

#[derive(Serialize, Deserialize)]
struct Add {
    a: i64,
    b: i64,
}

#[derive(Serialize, Deserialize)]
struct Total {
    parts: Vec<i64>,
}

#[derive(Serialize, Deserialize)]
struct Divide;

#[derive(Serialize, Deserialize)]
struct Newer;

impl Task for Add {
    const NAME: &str = "shop.add_later";
}

impl Task for Total {
    const NAME: &str = "kept.total";
}

impl Task for Divide {
    const NAME: &str = "kept.divide";
}

impl Task for Newer {
    const NAME: &str = "shop.newer";
    const VERSION: u32 = 2;
}

impl Stored {
    pub(super) fn finish_tasks(&self) {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        let finished = runtime.block_on(async { timeout(TEST_TIMEOUT, self.run_tasks()).await });
        finished.expect("each task runs").expect("the engine works");
    }

    async fn run_tasks(&self) -> Result<(), althing::Error> {
        let has_results = self.release.is_since("53f0baca") && !self.is_broker();
        let mut expected = vec![3];
        expected.extend([7, 10, 11].into_iter().filter(|_| has_results));
        expected.extend((has_results && self.release.is_since("2974415f")).then_some(100));

        let althing = Althing::connect(&self.url).await?;
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let handlers = (althing.tasks("later").handlers(sender))
            .on(async |Add { a, b }, sender| report(a + b, sender))
            .on(async |Total { parts }, sender| report(parts.iter().sum(), sender))
            .on(async |Newer, sender| report(100, sender));
        let worker = Worker::new(1);
        let running = tokio::spawn(handlers.run(worker.clone()));

        let mut values = Vec::new();
        while values.len() < expected.len() {
            values.extend(receiver.recv().await);
        }
        values.sort_unstable();
        assert_eq!(values, expected);

        if has_results {
            self.check_results(&althing).await?;
        }
        worker.stop();
        running.await.expect("no panic")
    }

    async fn check_results(&self, althing: &Althing) -> Result<(), althing::Error> {
        let flow = self.release.fact(&format!("{} tasks", self.engine))["flow"].clone();
        let flow = althing.tasks("shop").flow(flow.as_str().expect("an ID"));
        assert_eq!(flow.result::<i64>().await?, 10);
        assert_eq!(althing.tasks("later").submitted::<Total>("open").result::<i64>().await?, 11);

        let divided = |id| althing.tasks("shop").submitted::<Divide>(id);
        assert_eq!(divided("done").result::<i64>().await?, 2);
        let failure = divided("failed").result::<i64>().await.expect_err("it has failed");
        assert!(failure.to_string().contains("ZeroDivisionError"), "{failure}");
        Ok(())
    }
}

fn report(value: i64, sender: mpsc::UnboundedSender<i64>) -> Result<i64, Failure> {
    sender.send(value).map(|()| value).map_err(Failure::reject)
}
