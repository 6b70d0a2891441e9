//! The RangeStream call of etcd 3.7, with which Kubernetes 1.37 fills its watch caches.
//!
//! The range is read at once, so all chunks have one revision and a compaction cannot interrupt the
//! stream. The result shares its keys and values with the keyspace. Only the chunks on their way to
//! the client are encoded.

use std::sync::Arc;
use std::time::Duration;

use althing_etcd_api::etcdserverpb as pb;
use althing_keyspace::{KeyValue, Principal};
use futures_util::stream::{self, BoxStream, StreamExt as _};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::credentials::Credentials;
use super::memory_budget::MemoryBudget;
use super::{Api, convert};
use crate::metrics::Method;

/// The chunks of one range. Only the last one has the header, `more` and `count`.
pub(super) type RangeChunks = BoxStream<'static, Result<pb::RangeStreamResponse, Status>>;

/// A chunk ends with the pair that reaches this size. Encoding it does not delay other calls much.
const CHUNK_BYTES: usize = 256 << 10;
/// Maximum wait for the client to read a chunk.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

impl Api {
    pub(super) fn range_stream(
        &self,
        credentials: Credentials,
        message: pb::RangeRequest,
    ) -> RangeChunks {
        let (sender, chunks) = mpsc::channel(1);
        let api = self.clone();
        let task = althing_spawn::task(async move {
            let send = |caller| api.send_all_but_last_chunk(caller, message, sender);
            api.run_authenticated(Method::RangeStream, &credentials, send).await
        });
        // The task's result ends the stream, so an incomplete range never ends without an error.
        let stopped = |_| Err(Status::unavailable("etcdserver: server stopped"));
        let last = stream::once(async move { task.await.unwrap_or_else(stopped) });
        let wrap = |chunk| pb::RangeStreamResponse { range_response: Some(chunk) };
        ReceiverStream::new(chunks).map(Ok).chain(last).map(move |chunk| chunk.map(wrap)).boxed()
    }

    async fn send_all_but_last_chunk(
        &self,
        caller: Principal,
        message: pb::RangeRequest,
        sender: mpsc::Sender<pb::RangeResponse>,
    ) -> Result<pb::RangeResponse, Status> {
        let (header, reply) = self.read(&caller, message, |reply, header| (header, reply)).await?;
        let bytes = reply.kvs.capacity() * size_of::<KeyValue>();
        let _charge = Charge::take(&self.range_stream_budget, bytes)?;
        let mut chunk = pb::RangeResponse::default();
        let mut chunk_bytes = 0;
        for pair in reply.kvs.into_iter().map(convert::key_value) {
            if chunk_bytes >= CHUNK_BYTES {
                chunk_bytes = 0;
                let sent = sender.send_timeout(std::mem::take(&mut chunk), SEND_TIMEOUT).await;
                sent.map_err(|_| Status::cancelled("the client stopped reading the range"))?;
            }
            chunk_bytes += pair.encoded_len();
            chunk.kvs.push(pair);
        }
        Ok(pb::RangeResponse {
            header: Some(header),
            more: reply.more,
            count: reply.count,
            ..chunk
        })
    }
}

/// The share of the budget that an unsent result holds until it is dropped.
struct Charge {
    budget: Arc<MemoryBudget>,
    bytes: usize,
}

impl Charge {
    fn take(budget: &Arc<MemoryBudget>, bytes: usize) -> Result<Self, Status> {
        if !budget.take_overdrawing(bytes) {
            let why = "memory limit exceeded: unread range streams hold too many keys; retry later";
            return Err(Status::unavailable(why));
        }
        Ok(Self { budget: Arc::clone(budget), bytes })
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.release(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_above_the_budget_keeps_others_out_until_it_is_dropped() {
        let budget = MemoryBudget::new(10);
        let large = Charge::take(&budget, 100).expect("one result always fits");
        assert!(Charge::take(&budget, 1).is_err());
        drop(large);
        assert!(budget.is_unused());
    }
}
