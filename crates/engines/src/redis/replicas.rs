//! Waits until replicas have the writes of one connection.

use std::sync::atomic::{AtomicU64, Ordering};

use redis::aio::MultiplexedConnection;
use redis::{Cmd, RedisResult};
use tokio::sync::Mutex;

/// Maximum wait for replicas, in milliseconds.
const WAIT_MS: u32 = 3000;

pub(super) fn wait_command(replicas: u32) -> Cmd {
    redis::cmd("WAIT").arg(replicas).arg(WAIT_MS).take()
}

/// The `WAIT` commands of one connection. `WAIT` covers the earlier writes of its own connection
/// only, and blocks that connection, so concurrent requests share one.
#[derive(Debug, Default)]
pub(super) struct Acknowledgements {
    /// The number of writes that have been executed.
    written: AtomicU64,
    /// The number of writes before the last `WAIT`, and the number of replicas that it reported.
    last: Mutex<(u64, u32)>,
}

impl Acknowledgements {
    /// Call this after the response to a write. Returns the number of replicas that have the write,
    /// which is less than `replicas` if they take too long.
    pub(super) async fn wait(
        &self,
        connection: &mut MultiplexedConnection,
        replicas: u32,
    ) -> RedisResult<u32> {
        if replicas == 0 {
            return Ok(0);
        }
        let number = self.written.fetch_add(1, Ordering::SeqCst) + 1;
        let mut last = self.last.lock().await;
        if last.0 < number {
            let written = self.written.load(Ordering::SeqCst);
            *last = (written, wait_command(replicas).query_async(connection).await?);
        }
        Ok(last.1)
    }
}
