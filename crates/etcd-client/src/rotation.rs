//! A connection to one endpoint at a time, in round-robin order.

use althing_macros::compile_once;
use tokio::time::{Instant, timeout_at};

use crate::client::Client;
use crate::connector::{Channel, Session};
use crate::error::Error;

/// Caches the connection to the current endpoint. The caller decides when to fail over.
#[derive(Debug)]
pub struct Rotation {
    client: Client,
    /// The number of failovers plus the first position. It selects the current endpoint.
    generation: usize,
    session: Option<Session>,
}

impl Rotation {
    /// Starts at the endpoint with the index `first`. Does not connect.
    pub const fn new(client: Client, first: usize) -> Self {
        Self { client, generation: first, session: None }
    }

    /// Returns the endpoints and settings.
    pub const fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the current endpoint.
    pub fn endpoint(&self) -> &str {
        self.client.endpoint(self.generation)
    }

    /// Returns the channel to the current endpoint. If there is none yet, connects and
    /// authenticates within that endpoint's share of the timeout.
    #[compile_once]
    pub async fn channel(&mut self) -> Result<Channel, Error> {
        Ok(self.session().await?.channel())
    }

    /// Switches to the next endpoint. Also discards the auth token, which may be what failed.
    pub fn fail_over(&mut self) {
        self.client.connector().discard_token();
        self.advance();
    }

    pub(crate) async fn session(&mut self) -> Result<Session, Error> {
        if let Some(session) = &self.session {
            return Ok(session.clone());
        }
        let connector = self.client.connector();
        let endpoint = self.endpoint();
        let limit = self.client.timeout_per_endpoint();
        let deadline = Instant::now() + limit;
        let transport = connector.dial(endpoint, limit).await?;
        let session = timeout_at(deadline, connector.authenticate(transport, endpoint)).await;
        let session =
            session.map_err(|_| Error::Unresponsive { endpoint: endpoint.to_owned() })??;
        Ok(self.session.insert(session).clone())
    }

    pub(crate) const fn generation(&self) -> usize {
        self.generation
    }

    pub(crate) const fn is_connected(&self) -> bool {
        self.session.is_some()
    }

    pub(crate) fn disconnect(&mut self) {
        self.session = None;
    }

    /// Switches to the next endpoint, and keeps the auth token.
    pub(crate) fn advance(&mut self) {
        self.disconnect();
        self.generation = self.generation.wrapping_add(1);
    }
}
