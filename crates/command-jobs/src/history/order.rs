//! Brings the results from the order of their tasks into that of a line.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use althing_engine_api::{Error, ErrorKind};
use althing_work::jobs::Results;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::mpsc;

use crate::spool::Spool;
use crate::stored::{FinishedCommand, Input, Output};

/// The indices of the tasks whose results are printed.
pub struct Order(mpsc::UnboundedReceiver<u64>);

struct Sorter {
    order: Order,
    results: Results<Input, Output>,
    due: Arc<AtomicU64>,
    /// The results that came before their turn. Their outputs are in the spool, as JSON.
    early: BTreeMap<u64, (FinishedCommand, Range<u64>)>,
    outputs: Spool,
}

impl Order {
    pub(super) fn channel() -> (mpsc::UnboundedSender<u64>, Self) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (sender, Self(receiver))
    }

    /// `due` gets the index of the task that the stream waits for.
    pub fn sort(
        self,
        results: Results<Input, Output>,
        due: Arc<AtomicU64>,
    ) -> Results<Input, Output> {
        let results = results.fuse().boxed();
        let sorter =
            Sorter { order: self, results, due, early: BTreeMap::new(), outputs: Spool::default() };
        let next =
            |mut sorter: Sorter| async move { Ok(sorter.next().await?.map(|task| (task, sorter))) };
        stream::try_unfold(sorter, next).boxed()
    }
}

impl Sorter {
    async fn next(&mut self) -> Result<Option<FinishedCommand>, Error> {
        while let Some(index) = self.order.0.recv().await {
            self.due.store(index, Ordering::Relaxed);
            if let Some(task) = self.wait_for_result(index).await? {
                return Ok(Some(task));
            }
        }

        // The stream ends with an error if a result is missing, so it is read to its end.
        while self.results.try_next().await?.is_some() {}
        Ok(None)
    }

    /// Returns `None` if the job has stopped without this result.
    async fn wait_for_result(&mut self, index: u64) -> Result<Option<FinishedCommand>, Error> {
        if let Some((mut task, place)) = self.early.remove(&index) {
            task.output = self.load(place).map_err(spool_error)?;
            return Ok(Some(task));
        }

        while let Some(mut task) = self.results.try_next().await? {
            if task.index == index {
                return Ok(Some(task));
            }
            let place = self.save(task.output.take().as_ref()).map_err(spool_error)?;
            self.early.insert(task.index, (task, place));
        }
        Ok(None)
    }

    fn save(&self, output: Option<&Output>) -> io::Result<Range<u64>> {
        let start = self.outputs.size();
        self.outputs.append(&serde_json::to_vec(&output)?)?;
        Ok(start..self.outputs.size())
    }

    fn load(&self, place: Range<u64>) -> io::Result<Option<Output>> {
        let mut json = Vec::new();
        self.outputs.read_from(place.start).take(place.end - place.start).read_to_end(&mut json)?;
        Ok(serde_json::from_slice(&json)?)
    }
}

fn spool_error(error: io::Error) -> Error {
    let message = format!("cannot keep an output in {}", std::env::temp_dir().display());
    Error::new(ErrorKind::Aborted, message)
        .with_source(error)
        .with_hint("set TMPDIR to a folder with room")
}
