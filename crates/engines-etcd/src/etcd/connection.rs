//! Configures `althing_etcd_client` from an engine URL, and converts the errors of its calls.

use std::time::Duration;

use althing_engine_api::EngineUrl;
use althing_engine_api::support::pem;
use althing_engine_api::support::runtime_probe::RuntimeProbe;
use althing_engine_api::{Error, ErrorKind};
use althing_etcd_client::{Channel, Client, Connector, Retry, RuntimeAliveCheck, Tls, User};
use tonic::{Response, Status};

use super::errors;

/// etcd's default client port.
const DEFAULT_PORT: u16 = 2379;
/// The default of the URL option `timeout_ms`.
const DEFAULT_TIMEOUT_MS: u64 = 5000;

/// A connection with failover, whose errors are those of this library.
#[derive(Debug)]
pub(super) struct Connection(althing_etcd_client::Connection);

impl Connection {
    /// Starts at the endpoint that has last responded to `client`. Does not connect.
    pub(super) fn new(client: &Client) -> Self {
        Self(althing_etcd_client::Connection::to_responsive(client, runtime_liveness_check))
    }

    /// Starts at the endpoint with the index `first`. Does not connect.
    pub(super) fn starting_at(client: &Client, first: usize) -> Self {
        Self(althing_etcd_client::Connection::new(client, first, runtime_liveness_check))
    }

    /// Sends a request, and fails over as `retry` allows until the timeout expires.
    pub(super) async fn call<T, F>(
        &self,
        retry: Retry,
        request: impl Fn(Channel) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.0.call(retry, request).await.map_err(errors::convert)
    }
}

fn runtime_liveness_check() -> RuntimeAliveCheck {
    let probe = RuntimeProbe::current();
    Box::new(move || !probe.is_shut_down())
}

/// Builds the client for a URL. Consumes the timeout and TLS options, and rejects any that remain.
pub(super) fn client_from_url(url: &mut EngineUrl) -> Result<Client, Error> {
    let timeout = url.take_parsed("timeout_ms")?.unwrap_or(DEFAULT_TIMEOUT_MS);
    let mut endpoints: Vec<_> =
        url.hosts().iter().map(|host| host.with_port(DEFAULT_PORT)).collect();
    if endpoints.is_empty() {
        endpoints.push(format!("localhost:{DEFAULT_PORT}"));
    }
    let tls = if url.scheme() == "etcds" { Some(tls_from_url(url)?) } else { None };
    let user = url.user().map(|name| User {
        name: name.to_owned(),
        password: url.password().unwrap_or_default().to_owned().into(),
    });
    url.finish()?;
    Ok(Client::new(endpoints, Connector::new(tls, user), Duration::from_millis(timeout.max(1))))
}

fn tls_from_url(url: &mut EngineUrl) -> Result<Tls, Error> {
    let [ca, certificate, key] = ["cacert", "cert", "key"].map(|option| url.take(option));
    let read =
        |path: String, option, section| pem::read(&path, option, section).map(String::into_bytes);
    let ca = ca.map(|path| read(path, "cacert", pem::Section::Certificate)).transpose()?;
    let identity = match (certificate, key) {
        (None, None) => None,
        (Some(certificate), Some(key)) => Some((
            read(certificate, "cert", pem::Section::Certificate)?,
            read(key, "key", pem::Section::Key)?,
        )),
        (certificate, _) => {
            let missing = if certificate.is_some() { "key" } else { "cert" };
            let message = format!("the option `{missing}` of the URL is missing");
            let hint = "a client certificate needs both `cert` and `key`";
            return Err(Error::new(ErrorKind::Input, message).with_hint(hint));
        }
    };
    Ok(Tls { ca, identity })
}
