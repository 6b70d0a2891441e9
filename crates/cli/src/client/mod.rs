//! Sends the requests of a command through `althing_etcd_client`.

mod address;
mod errors;
mod probe;
mod stubs;

use std::any::Any;
use std::time::Duration;

use althing::EngineUrl;
use althing_etcd_client::{Error, Reason, Retry, Rotation};
use futures_util::future::{BoxFuture, TryFutureExt as _};
use tokio::time::Instant;
use tonic::{Response, Status};

pub(crate) use althing_etcd_client::RESPONSE_BYTES_MAX;

pub(crate) use self::address::{Address, HTTPS};
pub(crate) use self::errors::{NO_CLUSTER_HINT, PERMISSION_DENIED, status_failure};
pub(crate) use self::stubs::{fetch_status, kv_stub, list_members};
use crate::failure::{Failure, Kind};
use crate::transport::{Channel, Transport};

/// Whether a request can modify data. Only a read is retried after an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Read,
    Write,
}

/// The etcd client of a command. Its errors are [`Failure`]s with exit codes.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    endpoints: Vec<Address>,
    transport: Transport,
    etcd: althing_etcd_client::Client,
}

/// The message of any response.
type AnyBody = Box<dyn Any + Send>;

impl Client {
    /// Creates a client that tries `endpoints` in order. `timeout` covers a request over all of
    /// them.
    pub(crate) fn new(endpoints: Vec<Address>, transport: Transport, timeout: Duration) -> Self {
        let addresses = endpoints.iter().map(Address::to_string).collect();
        let etcd =
            althing_etcd_client::Client::new(addresses, transport.connector.clone(), timeout);
        Self { endpoints, transport, etcd }
    }

    /// Returns a client with the same settings for a single endpoint.
    pub(crate) fn for_endpoint(&self, endpoint: Address) -> Self {
        Self::new(vec![endpoint], self.transport.clone(), self.timeout())
    }

    /// Returns the same client for requests whose duration grows with the data.
    pub(crate) fn with_timeout_of_at_least(&self, timeout: Duration) -> Self {
        Self::new(self.endpoints.clone(), self.transport.clone(), self.timeout().max(timeout))
    }

    /// Returns the endpoints in the order in which they are tried.
    pub(crate) fn endpoints(&self) -> &[Address] {
        &self.endpoints
    }

    /// Returns the library's engine URL for the same cluster and settings.
    pub(crate) fn engine_url(&self) -> EngineUrl {
        let host = |address: &Address| address.to_string().parse().expect("an address has a host");
        let hosts = self.endpoints.iter().map(host).collect();
        self.transport.engine_url(hosts).with("timeout_ms", self.timeout().as_millis().to_string())
    }

    /// Returns a connection for streams, which starts at the first endpoint. Does not connect.
    pub(crate) fn rotation(&self) -> Rotation {
        Rotation::new(self.etcd.clone(), 0)
    }

    /// Returns the maximum duration of a request, over all endpoints.
    pub(crate) fn timeout(&self) -> Duration {
        self.etcd.timeout()
    }

    /// Adds the user, the kind of access and the key to a "permission denied" failure.
    pub(crate) fn describe_denial(&self, mut failure: Failure, access: &str, key: &str) -> Failure {
        if failure.message == PERMISSION_DENIED {
            let user = self.etcd.connector().user().map_or("the user", |user| &user.name);
            failure.message = format!("{PERMISSION_DENIED}: {user} may not {access} `{key}`");
        }
        failure
    }

    /// Sends `request` to the endpoints in order until one responds.
    ///
    /// A write moves to the next endpoint only if it was certainly not executed.
    pub(crate) async fn call<T, F>(
        &self,
        effect: Effect,
        request: impl Fn(Channel) -> F + Sync,
    ) -> Result<T, Failure>
    where
        T: Send + 'static,
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        let erase = |response: Response<T>| response.map(|body| Box::new(body) as AnyBody);
        let body =
            self.call_any(effect, &|channel| Box::pin(request(channel).map_ok(erase))).await?;
        Ok(*body.downcast().expect("the response has the type that its request returns"))
    }

    /// The failover of all requests, which is compiled once because it knows none of their types.
    async fn call_any<'a>(
        &self,
        effect: Effect,
        request: &(dyn Fn(Channel) -> BoxFuture<'a, Result<Response<AnyBody>, Status>> + Sync),
    ) -> Result<AnyBody, Failure> {
        let started = Instant::now();
        let retry = if effect == Effect::Read { Retry::Safe } else { Retry::Never };
        match self.etcd.call(retry, request).await {
            Ok(response) => Ok(response),
            Err(error) => Err(self.diagnose(error, effect, started).await),
        }
    }

    /// Converts the error of a call. If a plaintext connection broke, spends the rest of the
    /// timeout on checking whether the endpoint is a gRPC port at all.
    async fn diagnose(&self, error: Error, effect: Effect, started: Instant) -> Failure {
        let failure = errors::to_failure(&error, effect, self.timeout());
        let (Error::Status { endpoint, status } | Error::Authenticate { endpoint, status }) =
            &error
        else {
            return failure;
        };
        let is_broken = matches!(Reason::of(status), Reason::Interrupted | Reason::NotSent);
        if !is_broken || failure.kind != Kind::Unknown || self.etcd.connector().uses_tls() {
            return failure;
        }
        let limit = self.timeout().saturating_sub(started.elapsed());
        probe::diagnose_non_grpc(failure, endpoint, effect, limit).await
    }
}

/// Converts an error of [`Client::rotation`].
pub(crate) fn rotation_failure(error: &Error, rotation: &Rotation) -> Failure {
    errors::to_failure(error, Effect::Read, rotation.client().timeout())
}
