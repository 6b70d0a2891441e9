//! Leases and wait queues on Redis.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_engine_api::engine::{
    Access, Claim, Kind, Lease, Member, QueuePosition, Resource, Token, WaitQueues,
};
use althing_engine_api::support::stored_claim::stored_claim;
use althing_engine_api::{Error, ErrorKind};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use futures_util::future::BoxFuture;

use super::Redis;

/// Minimum lease duration, longer than an intercontinental round trip.
pub(super) const LEASE_MIN: Duration = Duration::from_millis(500);
/// Maximum lease duration: ten years, so that the script's numbers stay exact.
pub(super) const LEASE_MAX: Duration = Duration::from_secs(10 * 365 * 86_400);

#[async_trait]
#[prove_send_once]
impl WaitQueues for Redis {
    async fn grant(&self, ttl: Duration) -> Result<Lease, Error> {
        let ttl = ttl.clamp(LEASE_MIN, LEASE_MAX);
        let id: String = self.server.run_script("grant", microseconds(ttl)).await?;
        Ok(Lease { id: id.into(), ttl })
    }

    async fn renew(&self, lease: &Lease) -> Result<bool, Error> {
        self.server.run_script("renew", (&*lease.id, microseconds(lease.ttl))).await
    }

    async fn claims_of_lease(&self, lease: &Lease) -> Result<Option<Vec<Claim>>, Error> {
        let found: Vec<(String, String, String)> =
            self.server.run_script("claims", &*lease.id).await?;
        let claims = found.iter().filter_map(|(id, key, role)| {
            stored_claim(lease, parse_resource_key(key).ok()?, id, role == READER_ROLE)
        });
        Ok(Some(claims.collect()))
    }

    async fn revoke(&self, lease: &Lease) -> Result<(), Error> {
        self.server.run_script("revoke", &*lease.id).await
    }

    async fn enter(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error> {
        let who = (
            claim.id.to_string(),
            resource_key(&claim.line),
            rwlock_role(claim),
            permits_or_zero(claim),
        );
        let how = (&*claim.lease.id, u8::from(claim.waits), &*claim.payload);
        match &self.server.run_script::<Vec<u64>>("enter", (who, how)).await?[..] {
            [0] => Err(Error::new(ErrorKind::Lost, "the lease has expired")),
            numbers => parse_position(numbers),
        }
    }

    fn position<'a>(
        &'a self,
        claim: &'a Claim,
    ) -> BoxFuture<'a, Result<Option<QueuePosition>, Error>> {
        Box::pin(async move {
            let who = (
                claim.id.to_string(),
                resource_key(&claim.line),
                rwlock_role(claim),
                permits_or_zero(claim),
            );
            parse_position(&self.server.run_script::<Vec<u64>>("look", who).await?)
        })
    }

    fn wait_removed<'a>(
        &'a self,
        resource: &'a Resource,
        members: &'a [Token],
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if members.is_empty() {
                return Ok(());
            }
            let listener = self
                .server
                .register_listener(members.iter().map(|token| format!("gone:{token}")), "");
            let tokens: Vec<u64> = members.iter().map(|token| token.number()).collect();
            loop {
                self.server.subscribe(&listener).await?;
                let remaining_us: u64 =
                    self.server.run_script("stay", (resource_key(resource), &tokens)).await?;
                if remaining_us == 0 || self.wait_for_wakeup(&listener, Some(remaining_us)).await {
                    return Ok(());
                }
            }
        })
    }

    async fn leave(&self, claim: &Claim) -> Result<bool, Error> {
        self.server.run_script("leave", claim.id.to_string()).await
    }

    fn set_payload<'a>(
        &'a self,
        claim: &'a Claim,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(
            async move { self.server.run_script("say", (claim.id.to_string(), payload)).await },
        )
    }

    fn members<'a>(&'a self, resource: &'a Resource) -> BoxFuture<'a, Result<Vec<Member>, Error>> {
        Box::pin(async move { Ok(self.read_members(resource).await?.0) })
    }

    async fn changed(&self, resource: &Resource, known: &[Member]) -> Result<(), Error> {
        let listener =
            self.server.register_listener([format!("line:{}", resource_key(resource))], "");
        loop {
            self.server.subscribe(&listener).await?;
            let (members, remaining_us) = self.read_members(resource).await?;
            if !Member::are_as_known(&members, known)
                || self.wait_for_wakeup(&listener, remaining_us).await
            {
                return Ok(());
            }
        }
    }

    fn resources(&self) -> BoxFuture<'_, Result<Vec<Resource>, Error>> {
        Box::pin(async move {
            let keys: Vec<String> = self.server.run_script("lines", None::<&str>).await?;
            // Skip resource kinds that only a later version knows.
            let mut resources: Vec<Resource> = keys
                .iter()
                .filter_map(|resource_key| parse_resource_key(resource_key).ok())
                .collect();
            resources.sort();
            Ok(resources)
        })
    }

    async fn count_members(&self) -> Result<BTreeMap<Resource, usize>, Error> {
        let found: Vec<(String, usize)> = self.server.run_script("sizes", None::<&str>).await?;
        let known = |(key, count): &(String, usize)| Some((parse_resource_key(key).ok()?, *count));
        Ok(found.iter().filter_map(known).collect())
    }
}

impl Redis {
    /// Returns a resource's members, and the microseconds until the first of their leases expires.
    async fn read_members(&self, resource: &Resource) -> Result<(Vec<Member>, Option<u64>), Error> {
        let found: Vec<(u64, String, Vec<u8>, i64, i64)> =
            self.server.run_script("places", resource_key(resource)).await?;
        let remaining_us = found.iter().filter_map(|member| u64::try_from(member.4).ok()).min();
        let member = |(token, role, payload, age_us, _): (u64, String, Vec<u8>, i64, i64)| {
            Ok(Member {
                token: parse_token(token)?,
                is_shared: role == READER_ROLE,
                payload,
                age: Some(Duration::from_micros(age_us.try_into().unwrap_or_default())),
            })
        };
        Ok((found.into_iter().map(member).collect::<Result<_, Error>>()?, remaining_us))
    }
}

/// Converts a duration to the script's unit, capped at the maximum lease.
pub(super) fn microseconds(length: Duration) -> u64 {
    length.min(LEASE_MAX).as_micros().try_into().expect("ten years of microseconds fit in 64 bits")
}

/// Returns `KIND:NAME`, the form of a resource in keys and channels.
fn resource_key(resource: &Resource) -> String {
    format!("{}:{}", resource.kind(), resource.name())
}

fn parse_resource_key(resource_key: &str) -> Result<Resource, Error> {
    let (kind, name) = resource_key.split_once(':').unwrap_or_default();
    Resource::new(kind.parse()?, name)
}

const READER_ROLE: &str = "reader";

/// Returns the role that the script stores for a claim. Only read-write locks need one.
fn rwlock_role(claim: &Claim) -> &'static str {
    match (claim.access, claim.line.kind()) {
        (Access::Shared, _) => READER_ROLE,
        (_, Kind::ReadWriteLock) => "writer",
        _ => "",
    }
}

/// Returns the number of blockers at which the claim must wait, or 0 if it never waits.
fn permits_or_zero(claim: &Claim) -> u32 {
    claim.access.permits().map_or(0, |permits| permits.get())
}

/// Parses the script's result: the claim's token, then the tokens of its blockers.
fn parse_position(numbers: &[u64]) -> Result<Option<QueuePosition>, Error> {
    let [token, ahead @ ..] = numbers else { return Ok(None) };
    let ahead = ahead.iter().map(|token| parse_token(*token)).collect::<Result<_, Error>>()?;
    Ok(Some(QueuePosition { token: parse_token(*token)?, ahead }))
}

fn parse_token(number: u64) -> Result<Token, Error> {
    let wrong =
        || Error::new(ErrorKind::Server, format!("the server returned the invalid token {number}"));
    Token::new(number).ok_or_else(wrong)
}
