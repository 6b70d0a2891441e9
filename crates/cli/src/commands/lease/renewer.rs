//! Sends lease keep-alives on a dedicated connection.

use std::time::Duration;

use althing::clock;
use althing_etcd_client::{Rotation, keep_alive_once};
use tokio::time::timeout;
use tonic::{Code, Response};

use crate::client::{Client, rotation_failure, status_failure};
use crate::failure::{Failure, Kind};

/// Sends the keep-alives of one lease.
#[derive(Debug)]
pub(crate) struct Renewer {
    rotation: Rotation,
    lease: i64,
}

/// The result of a keep-alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Renewal {
    /// The TTL of the lease has restarted.
    Renewed {
        /// When the keep-alive was sent, by [`clock::now`]. The lease lasts at least `ttl` from
        /// then, however late the response arrived.
        sent: Duration,
        /// The granted TTL.
        ttl: Duration,
    },
    /// The lease has expired or was revoked.
    Gone,
}

impl Renewer {
    /// Creates a sender for `lease`. Does not connect.
    pub(crate) fn new(client: &Client, lease: i64) -> Self {
        Self { rotation: client.rotation(), lease }
    }

    /// Sends one keep-alive to the current endpoint and waits up to `limit`. Fails over after an
    /// error.
    pub(crate) async fn renew(&mut self, limit: Duration) -> Result<Renewal, Failure> {
        let renewed = match timeout(limit, self.send()).await {
            Ok(renewed) => renewed,
            Err(_) => {
                let address = self.rotation.endpoint();
                let message =
                    format!("timed out waiting for {address} after {} ms", limit.as_millis());
                Err(Failure::new(Kind::Unknown, message))
            }
        };
        if renewed.is_err() {
            self.rotation.fail_over();
        }
        renewed
    }

    async fn send(&mut self) -> Result<Renewal, Failure> {
        let channel = self.rotation.channel().await;
        let channel = channel.map_err(|error| rotation_failure(&error, &self.rotation))?;
        let sent = clock::now();
        match keep_alive_once(channel, self.lease).await.map(Response::into_inner) {
            Ok(response) if response.ttl > 0 => {
                Ok(Renewal::Renewed { sent, ttl: Duration::from_secs(response.ttl.unsigned_abs()) })
            }
            Ok(_) => Ok(Renewal::Gone),
            Err(status) if status.code() == Code::NotFound => Ok(Renewal::Gone),
            Err(status) => Err(status_failure(&status, self.rotation.endpoint())),
        }
    }
}
