//! Reads the inputs of the tasks that have no result.

use althing_engine_api::Error;
use althing_macros::compile_once;
use serde::de::DeserializeOwned;

use super::Job;
use super::record::JobStore;
use super::task::{decode, index_of};
use crate::queue::retry::retry_transient;
use crate::queue::{Message, Stage};

impl<I: DeserializeOwned, O> Job<I, O> {
    /// Passes the index and the input of each task that waits or runs. A task that changes its
    /// state meanwhile can be missed, or come twice.
    #[doc(hidden)]
    pub async fn for_each_unfinished(
        &self,
        mut visit: impl FnMut(u64, I) + Send,
    ) -> Result<(), Error> {
        let mut visit = |message: &Message| {
            decode("input", &message.body).map(|input| visit(index_of(message), input))
        };
        for_each_message(&self.store, &mut visit).await
    }
}

#[compile_once]
async fn for_each_message(
    store: &JobStore,
    visit: &mut (dyn FnMut(&Message) -> Result<(), Error> + Send),
) -> Result<(), Error> {
    for queue in store.queues(&store.read_existing().await?) {
        // A partition that has got no task has no queue to look into.
        if retry_transient(|| queue.counts()).await?.sent == 0 {
            continue;
        }

        for stage in [Stage::Delayed, Stage::Ready, Stage::Leased] {
            let mut after = None;
            loop {
                let page = retry_transient(|| queue.peek_page(stage, after.as_deref(), usize::MAX))
                    .await?;
                let Some(last) = page.last() else { break };
                after = Some(last.cursor.clone());
                page.iter().try_for_each(|task| visit(&task.message))?;
            }
        }
    }
    Ok(())
}
