//! The two kinds of connection: to one process, or to all nodes of a cluster.

use std::sync::Arc;

use futures_util::future::try_join_all;
use redis::aio::MultiplexedConnection;
use redis::cluster_async::ClusterConnection;
use redis::{Cmd, FromRedisValue, RedisResult, Script, ScriptInvocation, Value};

use super::cluster;
use super::replicas::Acknowledgements;
use super::role::RoleCheck;

/// One call of a script.
pub(super) struct Call<'a> {
    pub(super) script: &'a Script,
    pub(super) invocation: ScriptInvocation<'a>,
    /// The start of all keys that the script uses.
    pub(super) root: &'a str,
    /// The number of replicas that must have its writes.
    pub(super) replicas: u32,
    /// Whether it may run on a writable replica.
    pub(super) accepts_replica: bool,
}

#[derive(Clone)]
pub(super) enum Link {
    Single(MultiplexedConnection, Arc<SingleState>),
    Cluster(ClusterConnection),
}

/// The state that the clones of a single-server connection share. A cluster needs no role check,
/// because its replicas redirect scripts.
#[derive(Debug, Default)]
pub(super) struct SingleState {
    acknowledgements: Acknowledgements,
    role: RoleCheck,
}

impl Link {
    pub(super) async fn query<T: FromRedisValue>(self, command: &Cmd) -> RedisResult<T> {
        match self {
            Self::Single(mut connection, _) => command.query_async(&mut connection).await,
            Self::Cluster(mut connection) => command.query_async(&mut connection).await,
        }
    }

    /// Returns the script's result, and the number of replicas that have its writes. It calls
    /// `responded` between its round trips, so that their total time is not mistaken for a stall.
    pub(super) async fn run(
        self,
        call: &Call<'_>,
        responded: impl Fn(),
    ) -> RedisResult<(Value, RedisResult<u32>)> {
        match self {
            Self::Single(mut connection, state) => {
                if !call.accepts_replica && state.role.require_primary(&mut connection).await? {
                    responded();
                }
                let result = call.invocation.invoke_async(&mut connection).await?;
                responded();
                Ok((result, state.acknowledgements.wait(&mut connection, call.replicas).await))
            }
            Self::Cluster(mut connection) => cluster::run(&mut connection, call).await,
        }
    }

    /// The channels must share a hash tag.
    pub(super) async fn subscribe(self, channels: &[String]) -> RedisResult<()> {
        match self {
            Self::Single(mut connection, _) => connection.subscribe(channels).await,
            Self::Cluster(mut connection) => connection.subscribe(channels).await,
        }
    }

    pub(super) async fn unsubscribe(self, channels: &[String]) -> RedisResult<()> {
        match self {
            _ if channels.is_empty() => Ok(()),
            Self::Single(mut connection, _) => connection.unsubscribe(channels).await,
            // Sends one command per channel, because the client routes by the first channel.
            Self::Cluster(connection) => {
                let leave = |channel| {
                    let mut connection = connection.clone();
                    async move { connection.unsubscribe(channel).await }
                };
                try_join_all(channels.iter().map(leave)).await.map(drop)
            }
        }
    }
}
