//! Other lock implementations, for comparison.

use std::path::Path;

use althing_etcd_api::etcdserverpb::LeaseGrantRequest;
use althing_etcd_api::etcdserverpb::lease_client::LeaseClient;
use althing_etcd_api::v3lockpb::lock_client::LockClient;
use althing_etcd_api::v3lockpb::{LockRequest, UnlockRequest};
use anyhow::{Context as _, Result};
use async_trait::async_trait;
use bytes::Bytes;
use tokio_postgres::NoTls;
use tonic::transport::{Channel, Endpoint};

use super::contestant::Client;
use super::measure::Load;
use crate::latency::LatencyStats;

pub(crate) async fn connect(address: &str) -> Result<Channel> {
    Ok(Endpoint::from_shared(format!("http://{address}"))?.connect().await?)
}

/// Creates a client of etcd's lock service with its own lease.
pub(crate) async fn lock_service_client(channel: &Channel) -> Result<impl Client + use<>> {
    let grant = LeaseGrantRequest { ttl: 600, id: 0 };
    let lease = LeaseClient::new(channel.clone()).lease_grant(grant).await?.into_inner().id;
    Ok(LockServiceClient { lock: LockClient::new(channel.clone()), lease, key: Bytes::new() })
}

struct LockServiceClient {
    lock: LockClient<Channel>,
    lease: i64,
    key: Bytes,
}

#[async_trait]
impl Client for LockServiceClient {
    async fn acquire(&mut self) -> Result<()> {
        let request = LockRequest { name: Bytes::from_static(b"bench-service"), lease: self.lease };
        self.key = self.lock.lock(request).await?.into_inner().key;
        Ok(())
    }

    async fn release(&mut self) -> Result<()> {
        self.lock.unlock(UnlockRequest { key: self.key.clone() }).await?;
        Ok(())
    }
}

/// Creates a client that takes a session-level advisory lock. The key is a statement parameter, as
/// in any program with several locks.
pub(crate) async fn advisory_client(url: &str) -> Result<impl Client + use<>> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    let lock = client.prepare("SELECT pg_advisory_lock($1)").await?;
    let unlock = client.prepare("SELECT pg_advisory_unlock($1)").await?;
    Ok(AdvisoryLockClient { client, lock, unlock })
}

/// The advisory lock key.
const LOCK_KEY: i64 = 7;

struct AdvisoryLockClient {
    client: tokio_postgres::Client,
    lock: tokio_postgres::Statement,
    unlock: tokio_postgres::Statement,
}

#[async_trait]
impl Client for AdvisoryLockClient {
    async fn acquire(&mut self) -> Result<()> {
        self.client.query_one(&self.lock, &[&LOCK_KEY]).await?;
        Ok(())
    }

    async fn release(&mut self) -> Result<()> {
        self.client.query_one(&self.unlock, &[&LOCK_KEY]).await?;
        Ok(())
    }
}

/// Measures a Python library's lock. Skips more than 100 waiters, because the interpreter's threads
/// would dominate the result.
pub(crate) fn measure_python_lock(
    python: &Path,
    library: &str,
    servers: &str,
    load: Load,
) -> Result<Option<LatencyStats>> {
    if load.waiters > 100 {
        return Ok(None);
    }
    let output = std::process::Command::new(python)
        .args(["-c", include_str!("peers.py"), library, servers])
        .args([load.waiters.to_string(), load.seconds.to_string()])
        .output()
        .with_context(|| format!("cannot run {}", python.display()))?;
    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        eprintln!("skipping {library}: {}", error.lines().last().unwrap_or_default());
        return Ok(None);
    }
    let text = String::from_utf8(output.stdout)?;
    let numbers = text.split_whitespace().map(str::parse).collect::<Result<Vec<f64>, _>>()?;
    let [per_second, p50_us, p99_us] = numbers[..] else { return Ok(None) };
    Ok(Some(LatencyStats { per_second, p50_us, p99_us }))
}
