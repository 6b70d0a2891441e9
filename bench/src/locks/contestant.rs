//! The lock implementations under test.

use std::path::{Path, PathBuf};

use althing::{Althing, Guard, Lock};
use anyhow::{Context as _, Result};
use async_trait::async_trait;
use tokio::runtime::Runtime;
use tonic::transport::Channel;

use super::measure::{self, Load};
use super::peers;
use crate::times::Figures;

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
    Python { python: PathBuf, word: &'static str, servers: String },
}

/// A client that repeatedly acquires and releases the lock.
#[async_trait]
pub(crate) trait Client: Send {
    async fn acquire(&mut self) -> Result<()>;
    async fn release(&mut self) -> Result<()>;
}

impl Contestant {
    pub(crate) fn ours(url: &str, machines: &[Runtime]) -> Result<Self> {
        // The servers may still be starting.
        machines[0].block_on(althing_conformance::connect(url));
        let connect = |machine: &Runtime| machine.block_on(Althing::connect(url));
        Ok(Self::Ours(machines.iter().map(connect).collect::<Result<_, _>>()?))
    }

    pub(crate) fn lock_service(addresses: &[String], machines: &[Runtime]) -> Result<Self> {
        let connect =
            |(machine, address): (&Runtime, &String)| machine.block_on(peers::dial(address));
        let channels = machines.iter().zip(addresses.iter().cycle()).map(connect);
        Ok(Self::LockService(channels.collect::<Result<_>>()?))
    }

    pub(crate) fn advisory(url: &str) -> Self {
        Self::Advisory(url.to_owned())
    }

    pub(crate) fn python(python: &Path, word: &'static str, addresses: &[String]) -> Self {
        Self::Python { python: python.to_owned(), word, servers: addresses.join(",") }
    }

    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Ours(_) => "althing",
            Self::LockService(_) => "etcd's lock service",
            Self::Advisory(_) => "pg_advisory_lock",
            Self::Python { word, .. } => word,
        }
    }

    /// Runs the load once. Returns `None` if this implementation is not measured at this load.
    pub(crate) fn run(&self, load: Load, machines: &[Runtime]) -> Result<Option<Figures>> {
        if let Self::Python { python, word, servers } = self {
            return peers::python(python, word, servers, load);
        }
        // PostgreSQL runs deadlock detection for each session that has waited for a second, and
        // grants no lock meanwhile.
        if matches!(self, Self::Advisory(_)) && load.waiters > 100 {
            return Ok(None);
        }
        let count = load.waiters as usize + 1;
        let client = |(index, machine): (_, &Runtime)| machine.block_on(self.client(index));
        let clients = machines.iter().enumerate().cycle().take(count).map(client);
        let clients = clients.collect::<Result<_>>()?;
        measure::run(load, machines, clients).with_context(|| self.name())
    }

    /// Creates a client for the runtime with this index.
    async fn client(&self, machine: usize) -> Result<Box<dyn Client>> {
        Ok(match self {
            Self::Ours(connections) => {
                Box::new(Ours { lock: connections[machine].lock("bench"), guard: None })
            }
            Self::LockService(channels) => Box::new(peers::lock_service(&channels[machine]).await?),
            Self::Advisory(url) => Box::new(peers::advisory(url).await?),
            Self::Python { .. } => unreachable!("the Python script creates its own clients"),
        })
    }
}

struct Ours {
    lock: Lock,
    guard: Option<Guard>,
}

#[async_trait]
impl Client for Ours {
    async fn acquire(&mut self) -> Result<()> {
        self.guard = Some(self.lock.acquire().await?);
        Ok(())
    }

    async fn release(&mut self) -> Result<()> {
        Ok(self.guard.take().context("the lock is not held")?.release().await?)
    }
}
