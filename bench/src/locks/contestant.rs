//! The lock implementations under test.

use std::path::{Path, PathBuf};

use althing::{Althing, Guard, Lock};
use anyhow::{Context as _, Result};
use async_trait::async_trait;
use tokio::runtime::Runtime;
use tonic::transport::Channel;

use super::measure::{self, Load};
use super::peers;
use crate::latency::LatencyStats;

/// One lock implementation on one engine.
#[derive(Debug)]
pub(crate) enum Contestant {
    /// Althing's lock, with one connection per runtime.
    Ours(Vec<Althing>),
    /// etcd's lock service, with one connection per runtime.
    LockService(Vec<Channel>),
    /// Plain `pg_advisory_lock`, with one connection per client. It has no lease or fencing token.
    Advisory(String),
    /// A Python library's lock. The script `peers.py` measures it.
    Python { python: PathBuf, library: &'static str, servers: String },
}

/// A client that repeatedly acquires and releases the lock.
#[async_trait]
pub(crate) trait Client: Send {
    async fn acquire(&mut self) -> Result<()>;
    async fn release(&mut self) -> Result<()>;
}

impl Contestant {
    pub(crate) fn ours(url: &str, runtimes: &[Runtime]) -> Result<Self> {
        // The servers may still be starting.
        runtimes[0].block_on(althing_conformance::connect(url));
        let connect = |runtime: &Runtime| runtime.block_on(Althing::connect(url));
        Ok(Self::Ours(runtimes.iter().map(connect).collect::<Result<_, _>>()?))
    }

    pub(crate) fn lock_service(addresses: &[String], runtimes: &[Runtime]) -> Result<Self> {
        let connect =
            |(runtime, address): (&Runtime, &String)| runtime.block_on(peers::connect(address));
        let channels = runtimes.iter().zip(addresses.iter().cycle()).map(connect);
        Ok(Self::LockService(channels.collect::<Result<_>>()?))
    }

    pub(crate) fn advisory(url: &str) -> Self {
        Self::Advisory(url.to_owned())
    }

    pub(crate) fn python(python: &Path, library: &'static str, addresses: &[String]) -> Self {
        Self::Python { python: python.to_owned(), library, servers: addresses.join(",") }
    }

    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Ours(_) => "althing",
            Self::LockService(_) => "etcd's lock service",
            Self::Advisory(_) => "pg_advisory_lock",
            Self::Python { library, .. } => library,
        }
    }

    /// Runs the load once. Returns `None` if this implementation is not measured at this load.
    pub(crate) fn run(&self, load: Load, runtimes: &[Runtime]) -> Result<Option<LatencyStats>> {
        if let Self::Python { python, library, servers } = self {
            return peers::measure_python_lock(python, library, servers, load);
        }
        // PostgreSQL runs deadlock detection for each session that has waited for a second, and
        // grants no lock meanwhile.
        if matches!(self, Self::Advisory(_)) && load.waiters > 100 {
            return Ok(None);
        }
        let count = load.waiters as usize + 1;
        let client = |(index, runtime): (_, &Runtime)| runtime.block_on(self.client(index));
        let clients = runtimes.iter().enumerate().cycle().take(count).map(client);
        let clients = clients.collect::<Result<_>>()?;
        measure::run(load, runtimes, clients).with_context(|| self.name())
    }

    /// Creates a client for the runtime with this index.
    async fn client(&self, runtime: usize) -> Result<Box<dyn Client>> {
        Ok(match self {
            Self::Ours(connections) => Box::new(AlthingLockClient {
                lock: connections[runtime].lock("bench"),
                guard: None,
            }),
            Self::LockService(channels) => {
                Box::new(peers::lock_service_client(&channels[runtime]).await?)
            }
            Self::Advisory(url) => Box::new(peers::advisory_client(url).await?),
            Self::Python { .. } => unreachable!("the Python script creates its own clients"),
        })
    }
}

struct AlthingLockClient {
    lock: Lock,
    guard: Option<Guard>,
}

#[async_trait]
impl Client for AlthingLockClient {
    async fn acquire(&mut self) -> Result<()> {
        self.guard = Some(self.lock.acquire().await?);
        Ok(())
    }

    async fn release(&mut self) -> Result<()> {
        Ok(self.guard.take().context("the lock is not held")?.release().await?)
    }
}
