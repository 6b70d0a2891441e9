//! Leases and wait queues on Redis.

use std::time::Duration;

use async_trait::async_trait;

use super::Redis;
use crate::engine::{
    Access, Claim, Kind, Lease, Member, QueuePosition, Resource, Token, WaitQueues,
};
use crate::{Error, ErrorKind};

/// Minimum lease duration, longer than an intercontinental round trip.
pub(super) const LEASE_MIN: Duration = Duration::from_millis(500);
/// Maximum lease duration: ten years, so that the script's numbers stay exact.
pub(super) const LEASE_MAX: Duration = Duration::from_secs(10 * 365 * 86_400);

#[async_trait]
impl WaitQueues for Redis {
    async fn grant(&self, ttl: Duration) -> Result<Lease, Error> {
        let ttl = ttl.clamp(LEASE_MIN, LEASE_MAX);
        let id: String = self.server.run("grant", microseconds(ttl)).await?;
        Ok(Lease { id: id.into(), ttl })
    }

    async fn renew(&self, lease: &Lease) -> Result<bool, Error> {
        self.server.run("renew", (&*lease.id, microseconds(lease.ttl))).await
    }

    async fn revoke(&self, lease: &Lease) -> Result<(), Error> {
        self.server.run("revoke", &*lease.id).await
    }

    async fn enter(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error> {
        let who = (claim.id.to_string(), word(&claim.line), role(claim), permits(claim));
        let how = (&*claim.lease.id, u8::from(claim.waits), &*claim.payload);
        match &self.server.run::<Vec<u64>>("enter", (who, how)).await?[..] {
            [0] => Err(Error::new(ErrorKind::Lost, "the lease has expired")),
            numbers => standing(numbers),
        }
    }

    async fn look(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error> {
        let who = (claim.id.to_string(), word(&claim.line), role(claim), permits(claim));
        standing(&self.server.run::<Vec<u64>>("look", who).await?)
    }

    async fn gone(&self, line: &Resource, places: &[Token]) -> Result<(), Error> {
        if places.is_empty() {
            return Ok(());
        }
        let listener = self.server.listen(places.iter().map(|token| format!("gone:{token}")), "");
        let tokens: Vec<u64> = places.iter().map(|token| token.number()).collect();
        loop {
            self.server.subscribe(&listener).await?;
            let stay_us: u64 = self.server.run("stay", (word(line), &tokens)).await?;
            if stay_us == 0 || self.wait(&listener, Some(stay_us)).await {
                return Ok(());
            }
        }
    }

    async fn leave(&self, claim: &Claim) -> Result<bool, Error> {
        self.server.run("leave", claim.id.to_string()).await
    }

    async fn say(&self, claim: &Claim, payload: &[u8]) -> Result<bool, Error> {
        self.server.run("say", (claim.id.to_string(), payload)).await
    }

    async fn places(&self, line: &Resource) -> Result<Vec<Member>, Error> {
        Ok(self.look_at(line).await?.0)
    }

    async fn changed(&self, line: &Resource, known: &[Member]) -> Result<(), Error> {
        let listener = self.server.listen([format!("line:{}", word(line))], "");
        loop {
            self.server.subscribe(&listener).await?;
            let (places, stay_us) = self.look_at(line).await?;
            if !Member::are_as_known(&places, known) || self.wait(&listener, stay_us).await {
                return Ok(());
            }
        }
    }

    async fn lines(&self) -> Result<Vec<Resource>, Error> {
        let words: Vec<String> = self.server.run("lines", None::<&str>).await?;
        // Skip resource kinds that only a later version knows.
        let mut lines: Vec<Resource> = words.iter().filter_map(|word| read(word).ok()).collect();
        lines.sort();
        Ok(lines)
    }
}

impl Redis {
    /// Returns a resource's members, and the microseconds until the first of their leases expires.
    async fn look_at(&self, line: &Resource) -> Result<(Vec<Member>, Option<u64>), Error> {
        let found: Vec<(u64, String, Vec<u8>, i64, i64)> =
            self.server.run("places", word(line)).await?;
        let stay_us = found.iter().filter_map(|place| u64::try_from(place.4).ok()).min();
        let place = |(token, role, payload, age_us, _): (u64, String, Vec<u8>, i64, i64)| {
            Ok(Member {
                token: token_of(token)?,
                is_shared: role == READER,
                payload,
                age: Some(Duration::from_micros(age_us.try_into().unwrap_or_default())),
            })
        };
        Ok((found.into_iter().map(place).collect::<Result<_, Error>>()?, stay_us))
    }
}

/// Converts a duration to the script's unit, capped at the maximum lease.
pub(super) fn microseconds(length: Duration) -> u64 {
    length.min(LEASE_MAX).as_micros().try_into().expect("ten years of microseconds fit in 64 bits")
}

/// Returns `KIND:NAME`, the form of a resource in keys and channels.
fn word(line: &Resource) -> String {
    format!("{}:{}", line.kind(), line.name())
}

fn read(word: &str) -> Result<Resource, Error> {
    let (kind, name) = word.split_once(':').unwrap_or_default();
    Resource::new(kind.parse()?, name)
}

const READER: &str = "reader";

/// Returns the role that the script stores for a claim. Only read-write locks need one.
fn role(claim: &Claim) -> &'static str {
    match (claim.access, claim.line.kind()) {
        (Access::Shared, _) => READER,
        (_, Kind::ReadWriteLock) => "writer",
        _ => "",
    }
}

/// Returns the number of blockers at which the claim must wait, or 0 if it never waits.
fn permits(claim: &Claim) -> u32 {
    claim.access.permits().map_or(0, |permits| permits.get())
}

/// Parses the script's result: the claim's token, then the tokens of its blockers.
fn standing(numbers: &[u64]) -> Result<Option<QueuePosition>, Error> {
    let [token, ahead @ ..] = numbers else { return Ok(None) };
    let ahead = ahead.iter().map(|token| token_of(*token)).collect::<Result<_, Error>>()?;
    Ok(Some(QueuePosition { token: token_of(*token)?, ahead }))
}

fn token_of(number: u64) -> Result<Token, Error> {
    let wrong =
        || Error::new(ErrorKind::Server, format!("the server returned the invalid token {number}"));
    Token::new(number).ok_or_else(wrong)
}
