//! The logic shared by the SQL engines.
//!
//! Each database stores leases, members, entries and the last token. It has one routine per engine
//! operation, installed when connecting. Every change is one transaction that completes without
//! further input from the client, so a paused client blocks no other. Correctness rests on three
//! rules:
//!
//! - Changes to one queue are serialized, and tokens are assigned within them. Token order is
//!   therefore arrival order.
//! - A lease and its members exist as long as the lease's row does. A routine that finds an expired
//!   lease deletes it, which waits for a concurrent renewal.
//! - Only the database's clock is used. A lease with a start time in the future predates a backward
//!   clock step, and restarts from now.

mod consumer;
pub(crate) mod inbox;
pub(crate) mod message_requests;
pub(crate) mod messages;
pub(crate) mod migrations;
pub(crate) mod outbox;
pub(crate) mod outbox_row;
mod polling;
mod pool;
pub(crate) mod prefix;
pub(crate) mod primary;
pub(crate) mod requests;
mod slots;
pub(crate) mod sqlx_url;
mod subscriptions;
pub(crate) mod unrelayed;
mod value;
pub(crate) mod wakeups;
mod width;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::engine::{
    Access, Claim, Condition, Engine, Entries, Entry, Guarantees, Kind, Lease, ListedKey, Member,
    Obstruction, Page, QueuePosition, Resource, Token, WaitQueues, Write, Written,
};
use althing_engine_api::queue::MessageQueues;
use althing_engine_api::support::batch::{concurrently, split};
use althing_engine_api::support::stored_claim::stored_claim;
use althing_engine_api::{Error, ErrorKind};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use futures_util::future::BoxFuture;

pub(super) use polling::Polling;
#[cfg(feature = "postgres")]
pub(crate) use pool::ListeningDriver;
pub(super) use pool::REQUEST_TIMEOUT;
pub(crate) use pool::{Driver, Pool};
pub(super) use prefix::take_prefix;
pub(super) use requests::Request;
pub(crate) use slots::{Effect, Lane};
pub(super) use subscriptions::{Subscription, Subscriptions};
pub(super) use value::{Row, Value};

/// A database on which the engine's routines are installed.
#[async_trait]
pub(super) trait Server: fmt::Debug + Send + Sync + 'static {
    /// The type that wakes a waiter when it should query again.
    type ChangeWaiter: ChangeWaiter;

    fn guarantees(&self) -> &Guarantees;

    /// Returns the number of connections that have broken.
    fn breaks(&self) -> u64 {
        0
    }

    /// Calls a routine, in one round trip and one transaction.
    async fn call(&self, request: Request) -> Result<Vec<Row>, Error>;

    /// Returns its requests for several keys, if it has any.
    fn batches(&self) -> Option<&dyn Batches> {
        None
    }

    /// See [`Engine::obstruction`].
    async fn obstruction(&self) -> Result<Option<Obstruction>, Error> {
        Ok(None)
    }

    /// Opens the message queues, and creates their tables if necessary.
    async fn queues(&self) -> Result<Arc<dyn MessageQueues>, Error>;

    /// Subscribes to changes of `topic` from now on.
    fn listen(&self, topic: Topic) -> Self::ChangeWaiter;
}

/// Reads or writes several keys in one round trip. The results have the order of the arguments.
#[async_trait]
pub(super) trait Batches: Sync {
    async fn read(&self, keys: &[String]) -> Result<Vec<Option<Entry>>, Error>;

    async fn write(&self, writes: &[Write]) -> Result<Vec<Written>, Error>;
}

/// The change that a waiter waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Topic {
    /// The removal of one of these members, listed by descending token.
    Removal(Resource, Vec<Token>),
    /// Any change to the members of a resource.
    Resource(Resource),
    /// Any change to an entry under this prefix.
    Keys(String),
    /// A change that can make a message of this queue ready.
    Queue(String),
    /// A new row in the outbox.
    Outbox,
}

/// Decides when a waiter queries the database again.
pub(super) trait ChangeWaiter: Send {
    /// Waits for a notification or the polling interval, but no longer than `at_most`.
    fn wait(&mut self, at_most: Duration) -> impl Future<Output = ()> + Send;

    /// Passes on the number of members ahead of the waiter, if the server reports it.
    fn set_members_ahead(&mut self, _count: u32) {}

    /// Records that the awaited change has happened.
    fn mark_change_seen(&mut self) {}
}

/// Implements [`Engine`] with the routines of a [`Server`].
#[derive(Debug)]
pub(super) struct Database<S>(pub(super) S);

/// The minimum and maximum lease duration.
pub(super) const LEASE_RANGE: (Duration, Duration) =
    (Duration::from_millis(100), Duration::from_secs(366 * 24 * 3600));
/// The wait from which writes count as blocked.
#[cfg(any(feature = "mysql", feature = "sqlite"))]
pub(crate) const WRITE_PROBE_TIMEOUT: Duration = Duration::from_millis(1500);

/// Clamps `ttl` to the supported lease range.
pub(super) fn clamp_lease(ttl: Duration) -> Duration {
    ttl.clamp(LEASE_RANGE.0, LEASE_RANGE.1)
}

/// Returns a random lease ID, so that IDs do not repeat even if the database loses data.
pub(super) fn new_lease_id() -> i64 {
    rand::random_range(1..=i64::MAX)
}

/// Parses a lease's ID.
pub(super) fn parse_lease_id(lease: &Lease) -> Result<i64, Error> {
    let foreign = |_| Error::new(ErrorKind::Input, format!("invalid lease ID `{}`", lease.id));
    lease.id.parse().map_err(foreign)
}

/// Returns the number of blockers at which a claim must wait, or 0 if it never waits.
pub(super) fn permits_or_zero(access: Access) -> i64 {
    access.permits().map_or(0, |permits| i64::from(permits.get()))
}

/// Returns the error for a claim whose lease no longer exists.
pub(super) fn lease_expired_error() -> Error {
    Error::new(ErrorKind::Lost, "the lease has expired")
}

/// Converts a duration to the database's unit, capped so that adding a timestamp cannot overflow.
pub(super) fn microseconds(time: Duration) -> i64 {
    i64::try_from(time.as_micros()).unwrap_or(i64::MAX / 2).min(i64::MAX / 2)
}

/// Returns an inclusive upper bound of all keys with this prefix. Keys have at most 512 bytes, and
/// U+10FFFF has the greatest UTF-8 encoding.
pub(super) fn prefix_upper_bound(prefix: &str) -> String {
    format!("{prefix}{}", "\u{10ffff}".repeat(Resource::NAME_BYTES_MAX / 4))
}

/// Encodes a write's condition for the routines: -1 for none, 0 for absent, else the revision.
pub(super) fn encode_condition(condition: Condition) -> i64 {
    match condition {
        Condition::Any => -1,
        Condition::Absent => 0,
        // No entry has revision 0 or one above `i64::MAX`, so these conditions must fail.
        Condition::Revision(0) => i64::MAX,
        Condition::Revision(revision) => i64::try_from(revision).unwrap_or(i64::MAX),
    }
}

impl<S: Server> Database<S> {
    /// Returns a resource's members, and the time until the first of their leases expires.
    async fn read_members(&self, resource: &Resource) -> Result<(Vec<Member>, Duration), Error> {
        let mut rest = Duration::MAX;
        let rows = self.0.call(Request::Members(resource.clone())).await?;
        let member = |row: Row| {
            rest = rest.min(row.duration(4)?);
            Ok(Member {
                token: row.token(0)?,
                is_shared: row.number(1)? != 0,
                payload: row.bytes(2)?,
                age: Some(row.duration(3)?),
            })
        };
        let members = rows.into_iter().map(member).collect::<Result<_, Error>>()?;
        Ok((members, rest))
    }

    /// Returns the entries from `first` to `last` inclusive, and the time until the first expires.
    async fn read_entries(
        &self,
        first: &str,
        last: &str,
        with_values: bool,
    ) -> Result<(Vec<Entry>, Duration), Error> {
        let mut rest = Duration::MAX;
        let request = Request::List { first: first.to_owned(), last: last.to_owned(), with_values };
        let rows = self.0.call(request).await?;
        let entry = |row: Row| {
            if !row.is_null(2) {
                rest = rest.min(row.duration(2)?);
            }
            let value = if with_values { row.bytes(3)? } else { Vec::new() };
            Ok(Entry { key: row.text(0)?, value, revision: row.token(1)?.number() })
        };
        let entries = rows.into_iter().map(entry).collect::<Result<_, Error>>()?;
        Ok((entries, rest))
    }
}

/// Parses a routine's result: the claim's token, then the tokens of its blockers.
fn parse_position(rows: &[Row]) -> Result<Option<QueuePosition>, Error> {
    let Some((own, ahead)) = rows.split_first() else { return Ok(None) };
    let ahead = ahead.iter().map(|row| row.token(0)).collect::<Result<_, _>>()?;
    Ok(Some(QueuePosition { token: own.token(0)?, ahead }))
}

impl<S: Server> Engine for Database<S> {
    fn guarantees(&self) -> &Guarantees {
        self.0.guarantees()
    }

    fn obstruction(&self) -> BoxFuture<'_, Result<Option<Obstruction>, Error>> {
        self.0.obstruction()
    }

    fn queues(&self) -> BoxFuture<'_, Result<Arc<dyn MessageQueues>, Error>> {
        self.0.queues()
    }

    fn breaks(&self) -> u64 {
        self.0.breaks()
    }
}

#[async_trait]
#[prove_send_once]
impl<S: Server> WaitQueues for Database<S> {
    async fn grant(&self, ttl: Duration) -> Result<Lease, Error> {
        let id = new_lease_id();
        let ttl = clamp_lease(ttl);
        self.0.call(Request::Grant { lease: id, ttl }).await?;
        Ok(Lease { id: id.to_string().into(), ttl })
    }

    async fn renew(&self, lease: &Lease) -> Result<bool, Error> {
        let request = Request::Renew { lease: parse_lease_id(lease)?, ttl: lease.ttl };
        Ok(!self.0.call(request).await?.is_empty())
    }

    async fn claims_of_lease(&self, lease: &Lease) -> Result<Option<Vec<Claim>>, Error> {
        let mut claims = Vec::new();
        for row in self.0.call(Request::Claims { lease: parse_lease_id(lease)? }).await? {
            let resource = Resource::new(row.text(0)?.parse()?, &row.text(1)?)?;
            claims.extend(stored_claim(lease, resource, &row.text(2)?, row.number(3)? != 0));
        }
        Ok(Some(claims))
    }

    async fn revoke(&self, lease: &Lease) -> Result<(), Error> {
        self.0.call(Request::Revoke { lease: parse_lease_id(lease)? }).await.map(|_| ())
    }

    async fn enter(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error> {
        let lease = parse_lease_id(&claim.lease)?;
        let rows = self.0.call(Request::Enter { claim: claim.clone(), lease }).await?;
        if matches!(&rows[..], [only] if only.number(0)? == 0) {
            return Err(lease_expired_error());
        }
        let position = parse_position(&rows)?;
        // A claim that cannot be refused and is missing from the result was removed with its lease.
        let may_be_refused = !claim.waits && permits_or_zero(claim.access) > 0;
        if position.is_none() && !may_be_refused {
            Err(lease_expired_error())
        } else {
            Ok(position)
        }
    }

    fn position<'a>(
        &'a self,
        claim: &'a Claim,
    ) -> BoxFuture<'a, Result<Option<QueuePosition>, Error>> {
        Box::pin(
            async move { parse_position(&self.0.call(Request::Position(claim.clone())).await?) },
        )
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
            let mut members = members.to_vec();
            members.sort_by_key(|member| Reverse(*member));
            let request = Request::Remaining(resource.clone(), members.clone());
            let mut waiter = self.0.listen(Topic::Removal(resource.clone(), members));
            while let [rest] = &self.0.call(request.clone()).await?[..] {
                // Only servers without notifications count the members ahead.
                if rest.0.len() > 1 {
                    waiter.set_members_ahead(rest.number(1)?.try_into().unwrap_or(u32::MAX));
                }
                waiter.wait(rest.duration(0)?).await;
            }
            waiter.mark_change_seen();
            Ok(())
        })
    }

    async fn leave(&self, claim: &Claim) -> Result<bool, Error> {
        Ok(!self.0.call(Request::Leave(claim.clone())).await?.is_empty())
    }

    fn set_payload<'a>(
        &'a self,
        claim: &'a Claim,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            Ok(!self.0.call(Request::SetPayload(claim.clone(), payload.to_vec())).await?.is_empty())
        })
    }

    fn members<'a>(&'a self, resource: &'a Resource) -> BoxFuture<'a, Result<Vec<Member>, Error>> {
        Box::pin(async move { Ok(self.read_members(resource).await?.0) })
    }

    async fn changed(&self, resource: &Resource, known: &[Member]) -> Result<(), Error> {
        let mut waiter = self.0.listen(Topic::Resource(resource.clone()));
        loop {
            let (members, rest) = self.read_members(resource).await?;
            if !Member::are_as_known(&members, known) {
                return Ok(());
            }
            waiter.wait(rest).await;
        }
    }

    fn resources(&self) -> BoxFuture<'_, Result<Vec<Resource>, Error>> {
        Box::pin(async move {
            let rows = self.0.call(Request::Resources).await?;
            let resource = |row: &Row| Resource::new(row.text(0)?.parse::<Kind>()?, &row.text(1)?);
            let mut resources = rows.iter().map(resource).collect::<Result<Vec<_>, _>>()?;
            resources.sort();
            Ok(resources)
        })
    }

    async fn count_members(&self) -> Result<BTreeMap<Resource, usize>, Error> {
        let counted = |row: &Row| {
            let resource = Resource::new(row.text(0)?.parse::<Kind>()?, &row.text(1)?)?;
            Ok((resource, row.count(2)? as usize))
        };
        self.0.call(Request::MemberCounts).await?.iter().map(counted).collect()
    }
}

#[async_trait]
#[prove_send_once]
impl<S: Server> Entries for Database<S> {
    async fn read(&self, key: &str) -> Result<Option<Entry>, Error> {
        Ok(self.read_entries(key, key, true).await?.0.pop())
    }

    async fn list(&self, prefix: &str) -> Result<Vec<Entry>, Error> {
        Ok(self.read_entries(prefix, &prefix_upper_bound(prefix), true).await?.0)
    }

    async fn list_keys(&self, page: &Page) -> Result<Vec<ListedKey>, Error> {
        let first = page.first();
        let last = prefix_upper_bound(page.prefix());
        let rows = self.0.call(Request::Keys { first, last, limit: page.limit() as i64 }).await?;
        let listed = |row: &Row| {
            let key = row.text(0)?;
            let revision = row.token(1)?.number();
            Ok(ListedKey { key, revision, expires: !row.is_null(2) })
        };
        rows.iter().map(listed).collect()
    }

    async fn write(&self, write: &Write) -> Result<Written, Error> {
        match &self.0.call(Request::Write(write.clone())).await?[..] {
            [] => Ok(Written::Refused),
            [revision, ..] => Ok(Written::Done(revision.token(0)?.number())),
        }
    }

    async fn read_each(&self, keys: &[String]) -> Vec<Result<Option<Entry>, Error>> {
        match self.0.batches() {
            Some(batches) => split(batches.read(keys).await, keys.len()),
            None => concurrently(keys.iter().map(|key| self.read(key)).collect()).await,
        }
    }

    async fn write_each(&self, writes: &[Write]) -> Vec<Result<Written, Error>> {
        match self.0.batches() {
            Some(batches) => split(batches.write(writes).await, writes.len()),
            None => concurrently(writes.iter().map(|write| self.write(write)).collect()).await,
        }
    }

    fn wait_changed<'a>(
        &'a self,
        prefix: &'a str,
        known: &'a [Entry],
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let mut waiter = self.0.listen(Topic::Keys(prefix.to_owned()));
            loop {
                let (entries, rest) =
                    self.read_entries(prefix, &prefix_upper_bound(prefix), false).await?;
                // Every write of a key has a new revision, so values need no comparison.
                let is_same = |(now, then): (&Entry, &Entry)| {
                    now.key == then.key && now.revision == then.revision
                };
                if entries.len() != known.len() || !entries.iter().zip(known).all(is_same) {
                    return Ok(());
                }
                waiter.wait(rest).await;
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use tokio::sync::watch;

    use super::*;

    #[test]
    fn the_upper_bound_covers_exactly_the_keys_with_the_prefix() {
        for prefix in ["", "a", "a/", "ä", "\u{10ffff}"] {
            let last = prefix_upper_bound(prefix);
            for rest in ["", "a", "~", "\u{10ffff}", "\u{7f}"] {
                let key = format!("{prefix}{rest}");
                assert!((prefix..=&*last).contains(&&*key), "{key:?}");
            }
        }
        for other in ["b", "A", "a0", "\u{10ffff}"] {
            assert!(!("a/"..=&*prefix_upper_bound("a/")).contains(&other), "{other:?}");
        }
    }

    #[test]
    fn no_expected_revision_is_taken_for_another_condition() {
        let conditions = [Condition::Any, Condition::Absent, Condition::Revision(1)];
        assert_eq!(conditions.map(encode_condition), [-1, 0, 1]);
        assert_eq!(encode_condition(Condition::Revision(0)), i64::MAX);
        assert_eq!(encode_condition(Condition::Revision(u64::MAX)), i64::MAX);
    }

    /// A fake server whose data changes right after the first read.
    #[derive(Debug, Default)]
    struct ChangingServer {
        has_changed: AtomicBool,
        waiter: watch::Sender<()>,
    }

    /// A waiter without a polling fallback, which hangs if it misses the notification.
    struct NotifiedWaiter(watch::Receiver<()>);

    impl ChangeWaiter for NotifiedWaiter {
        async fn wait(&mut self, _: Duration) {
            self.0.changed().await.expect("the server is alive");
        }
    }

    #[async_trait]
    impl Server for ChangingServer {
        type ChangeWaiter = NotifiedWaiter;

        fn guarantees(&self) -> &Guarantees {
            unreachable!("the test reads no guarantees")
        }

        async fn call(&self, request: Request) -> Result<Vec<Row>, Error> {
            if self.has_changed.swap(true, Ordering::SeqCst) {
                return Ok(Vec::new());
            }
            self.waiter.send_replace(());
            let number = Value::Number;
            Ok(vec![Row(match request {
                Request::Remaining(..) => vec![number(1)],
                Request::Members(_) => {
                    vec![number(1), number(0), Value::Bytes(Vec::new()), number(1), number(1)]
                }
                _ => vec!["key".into(), number(1), number(1)],
            })])
        }

        async fn queues(&self) -> Result<Arc<dyn MessageQueues>, Error> {
            unreachable!("the test opens no queues")
        }

        fn listen(&self, _: Topic) -> NotifiedWaiter {
            NotifiedWaiter(self.waiter.subscribe())
        }
    }

    #[tokio::test]
    async fn a_change_between_the_read_and_the_wait_is_noticed() {
        let resource = Resource::new(Kind::Lock, "lock").expect("a name");
        let token = Token::new(1).expect("not zero");
        let member = Member { token, is_shared: false, payload: Vec::new(), age: None };
        let entry = Entry { key: "key".to_owned(), value: Vec::new(), revision: 1 };
        let database = || Database(ChangingServer::default());
        let one = database();
        let two = database();
        let three = database();
        let members = [member];
        let entries = [entry];
        let noticed = async {
            one.wait_removed(&resource, &[token]).await.expect("a response");
            two.changed(&resource, &members).await.expect("a response");
            three.wait_changed("k", &entries).await.expect("a response");
        };
        tokio::time::timeout(Duration::from_secs(10), noticed)
            .await
            .expect("every change is noticed");
    }
}
