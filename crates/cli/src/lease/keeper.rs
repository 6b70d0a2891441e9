//! Keeping a lease alive over a connection of its own.

use std::time::Duration;

use althing::clock;
use althing_etcd_client::{Rotation, keep_alive};
use tokio::time::timeout;
use tonic::{Code, Response};

use crate::client::{Client, rotation_failure, status_failure};
use crate::failure::{Failure, Kind};

/// Sends the keep-alives of one lease.
#[derive(Debug)]
pub(crate) struct Keeper {
    rotation: Rotation,
    lease: i64,
}

/// What the cluster said to a keep-alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Renewal {
    /// The lease has its whole time again.
    Kept {
        /// When the keep-alive was sent, by [`clock::now`]: the lease ends no earlier than `ttl`
        /// after this, whatever happened to the answer on its way.
        sent: Duration,
        /// The whole time.
        ttl: Duration,
    },
    /// There is no such lease any more.
    Gone,
}

impl Keeper {
    /// A keeper of `lease` with the endpoints of `client`. Nothing is sent yet.
    pub(crate) fn new(client: &Client, lease: i64) -> Self {
        Self { rotation: client.rotation(), lease }
    }

    /// Sends one keep-alive to one endpoint, and waits for the answer for `time_max` at most. After
    /// a failure the next one goes to the next endpoint.
    pub(crate) async fn renew(&mut self, time_max: Duration) -> Result<Renewal, Failure> {
        let renewed = match timeout(time_max, self.ask()).await {
            Ok(renewed) => renewed,
            Err(_) => {
                let address = self.rotation.endpoint();
                let message = format!("{address} did not answer in {} ms", time_max.as_millis());
                Err(Failure::new(Kind::Unknown, message))
            }
        };
        if renewed.is_err() {
            self.rotation.fail_over();
        }
        renewed
    }

    async fn ask(&mut self) -> Result<Renewal, Failure> {
        let channel = self.rotation.channel().await;
        let channel = channel.map_err(|error| rotation_failure(&error, &self.rotation))?;
        let sent = clock::now();
        match keep_alive(channel, self.lease).await.map(Response::into_inner) {
            Ok(answer) if answer.ttl > 0 => {
                Ok(Renewal::Kept { sent, ttl: Duration::from_secs(answer.ttl.unsigned_abs()) })
            }
            Ok(_) => Ok(Renewal::Gone),
            Err(status) if status.code() == Code::NotFound => Ok(Renewal::Gone),
            Err(status) => Err(status_failure(&status, self.rotation.endpoint())),
        }
    }
}
