//! One request to a cluster through whichever endpoint answers.

mod address;
mod probe;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use althing::EngineUrl;
use althing_etcd_api::etcdserverpb::StatusRequest;
use althing_etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Code, Response, Status};

pub(crate) use self::address::{Address, HTTPS};
use crate::failure::{Failure, Kind, root_cause};
use crate::transport::{Channel, Transport, advice, is_refused_certificate};

/// An answer may be as large as this. A range over more has to be read in parts.
pub(crate) const ANSWER_BYTES_MAX: usize = 512 << 20;

/// The message for a user who lacks a permission.
pub(crate) const PERMISSION_DENIED: &str = "permission denied";

/// Whether a request may change anything, which decides what its loss means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Read,
    Write,
}

/// Sends requests to the first endpoint that takes them.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    endpoints: Vec<Address>,
    transport: Transport,
    timeout: Duration,
}

impl Client {
    /// A client of `endpoints`, tried in their order; a request takes `timeout` at most, over all
    /// of them.
    pub(crate) fn new(endpoints: Vec<Address>, transport: Transport, timeout: Duration) -> Self {
        assert!(!endpoints.is_empty(), "the arguments always name an endpoint");
        Self { endpoints, transport, timeout }
    }

    /// The same client, for one endpoint only.
    pub(crate) fn only(&self, endpoint: Address) -> Self {
        Self { endpoints: vec![endpoint], ..self.clone() }
    }

    /// The endpoints, in the order in which they are tried.
    pub(crate) fn endpoints(&self) -> &[Address] {
        &self.endpoints
    }

    /// The same cluster as an engine of the library.
    pub(crate) fn engine_url(&self) -> EngineUrl {
        let host = |address: &Address| address.to_string().parse().expect("an address has a host");
        let hosts = self.endpoints.iter().map(host).collect();
        self.transport.url(hosts).with("timeout_ms", self.timeout.as_millis().to_string())
    }

    /// How they are reached.
    pub(crate) fn transport(&self) -> &Transport {
        &self.transport
    }

    /// How long a request may take.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Adds the user, the access and the key to a denial.
    pub(crate) fn name_access(&self, mut failure: Failure, access: &str, key: &str) -> Failure {
        if failure.message == PERMISSION_DENIED {
            let user = self.transport.credentials().login().map_or("the user", |(name, _)| name);
            failure.message = format!("{PERMISSION_DENIED}: {user} may not {access} `{key}`");
        }
        failure
    }

    /// Calls `request` with a connection to each endpoint in turn until one gives an answer.
    ///
    /// The next endpoint is tried only while it is certain that nothing happened: the connection
    /// was not made, the server has no leader, or the request cannot change anything.
    pub(crate) async fn call<T, F>(
        &self,
        effect: Effect,
        request: impl Fn(Channel) -> F,
    ) -> Result<T, Failure>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let began = Instant::now();
        let answer = match effect {
            Effect::Read => self.read(request).await,
            Effect::Write => self.write(request).await,
        };
        let failure = match answer {
            Ok(answer) => return Ok(answer),
            Err(failure) => failure,
        };
        Err(self.explain(failure, effect, self.timeout.saturating_sub(began.elapsed())).await)
    }

    /// Replaces the error of a broken connection if its endpoint is the wrong kind of port.
    async fn explain(&self, failure: Failure, effect: Effect, limit: Duration) -> Failure {
        let is_named = |address: &&Address| failure.message.starts_with(&format!("{address} "));
        let is_broken =
            failure.kind == Kind::Unknown || failure.message.contains("h2 protocol error");
        match self.endpoints.iter().find(is_named) {
            Some(address) if is_broken && !self.transport.uses_tls() => {
                probe::explain(failure, address, effect, limit).await
            }
            _ => failure,
        }
    }

    /// After its share of the time an endpoint that says nothing is waited for beside the next one:
    /// it may hang, or have much to say.
    async fn read<T, F>(&self, request: impl Fn(Channel) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let deadline = Instant::now() + self.timeout;
        let (mut unreachable, mut last) = (BTreeMap::new(), None);
        // How many endpoints there are up to the last one to which there was a connection.
        let reached = AtomicUsize::new(0);
        let (mut asked, request, reached) = (FuturesUnordered::new(), &request, &reached);
        for (position, address) in self.endpoints.iter().enumerate() {
            let left = deadline.saturating_duration_since(Instant::now());
            let endpoints = u32::try_from(self.endpoints.len() - position).unwrap_or(u32::MAX);
            let share = left / endpoints;
            let is_last = endpoints == 1;
            asked.push(async move {
                let connected = self.transport.connect(address, share).await;
                let channel =
                    connected.map_err(|cause| (position, format!("{address}: {cause}")))?;
                reached.fetch_max(position + 1, Ordering::Relaxed);
                Ok(self.ask(channel, address, Effect::Read, request).await)
            });
            let until = if is_last { deadline } else { Instant::now() + share };
            while let Ok(Some(answer)) = timeout_at(until, asked.next()).await {
                match answer {
                    Ok(Ok(response)) => return Ok(response),
                    Ok(Err((failure, false))) => return Err(failure),
                    Ok(Err((failure, true))) => last = Some(failure),
                    Err((position, cause)) => drop(unreachable.insert(position, cause)),
                }
                if !is_last {
                    break;
                }
            }
        }
        let silent = self.endpoints[..reached.load(Ordering::Relaxed)].last();
        let silent = silent.map(|address| self.no_answer(address, Effect::Read));
        // Where there was none, each attempt is about to say why.
        while silent.is_none()
            && let Some(Err((position, cause))) = asked.next().await
        {
            unreachable.insert(position, cause);
        }
        let causes: Vec<String> = unreachable.into_values().collect();
        // What another one has said tells more.
        Err(last.or(silent).unwrap_or_else(|| self.unreachable(&causes)))
    }

    /// A write is sent only to one that is awake, or is the last.
    async fn write<T, F>(&self, request: impl Fn(Channel) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let deadline = Instant::now() + self.timeout;
        let share = self.timeout / u32::try_from(self.endpoints.len()).unwrap_or(u32::MAX);
        let (mut unreachable, mut last) = (Vec::new(), None);
        for (position, address) in self.endpoints.iter().enumerate() {
            let channel = match self.transport.connect(address, share).await {
                Ok(channel) => channel,
                Err(cause) => {
                    unreachable.push(format!("{address}: {cause}"));
                    continue;
                }
            };
            let is_last = position + 1 == self.endpoints.len();
            if !is_last && !is_awake(&channel, share).await {
                unreachable.push(format!("{address}: it does not answer"));
                continue;
            }
            let asked = self.ask(channel, address, Effect::Write, &request);
            match timeout_at(deadline, asked).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err((failure, false))) => return Err(failure),
                Ok(Err((failure, true))) => last = Some(failure),
                Err(_) => return Err(self.no_answer(address, Effect::Write)),
            }
        }
        Err(last.unwrap_or_else(|| self.unreachable(&unreachable)))
    }

    /// Makes the request as the user, who signs in first where that is needed. A failure comes with
    /// whether another endpoint may be asked the same.
    async fn ask<T, F>(
        &self,
        channel: tonic::transport::Channel,
        address: &Address,
        effect: Effect,
        request: impl Fn(Channel) -> F,
    ) -> Result<T, (Failure, bool)>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let enter = async || {
            let entered = self.transport.enter(channel.clone(), address).await;
            entered.map_err(|failure| {
                let may_try_next = failure.kind != Kind::Denied;
                (failure, may_try_next)
            })
        };
        let mut answer = request(enter().await?).await;
        let credentials = self.transport.credentials();
        if answer.as_ref().is_err_and(has_no_token) && credentials.can_sign_in() {
            // The token may have had its time; nothing was done.
            credentials.forget();
            answer = request(enter().await?).await;
        }
        answer.map(Response::into_inner).map_err(|status| judge(&status, address, effect))
    }

    fn unreachable(&self, causes: &[String]) -> Failure {
        let message = match &self.endpoints[..] {
            [only] => format!("cannot reach {only}"),
            all => format!("cannot reach any of {} endpoints", all.len()),
        };
        let causes = causes.join("; ");
        let hint = advice(&causes)
            .unwrap_or("start a cluster with `althing dev`, or name another with --endpoints");
        Failure::new(Kind::Unreachable, message).cause(causes).hint(hint)
    }

    fn no_answer(&self, address: &Address, effect: Effect) -> Failure {
        let time = crate::duration::show(self.timeout);
        let failure = Failure::new(Kind::Unknown, format!("{address} did not answer in {time}"));
        match effect {
            Effect::Read => {
                failure.hint("`althing status` shows who leads; --timeout waits longer")
            }
            Effect::Write => unknown_write(failure),
        }
    }
}

/// Whether a server answers anything. One that hangs lets others connect all the same, and what it
/// might have written cannot be sent to the next one.
async fn is_awake(channel: &tonic::transport::Channel, patience: Duration) -> bool {
    let mut stub = MaintenanceClient::new(channel.clone());
    timeout(patience, stub.status(StatusRequest {})).await.is_ok()
}

fn has_no_token(status: &Status) -> bool {
    status.code() == Code::Unauthenticated && status.message().contains("invalid auth token")
}

fn unknown_write(failure: Failure) -> Failure {
    let hint = "read the key before writing again: the write may have happened";
    failure.hint(hint)
}

/// What it means that a server did nothing, whatever it was asked; another one may.
fn serves_nobody(bare: &str, text: &str, address: &Address) -> Option<Failure> {
    if bare.starts_with("this member is the witness") {
        return Some(Failure::new(Kind::Unreachable, format!("{address} refused: {bare}")));
    }
    let failure = Failure::new(Kind::NoLeader, "the cluster has no leader")
        .cause(format!("{address} says: {text}"))
        .hint("`althing status` shows which nodes are up; more than half must be");
    (bare == "no leader").then_some(failure)
}

/// What a refusal means, and whether another endpoint may be asked the same.
///
/// etcd tells many things apart only by the text of the status, so the text is looked at too.
pub(crate) fn judge(status: &Status, address: &Address, effect: Effect) -> (Failure, bool) {
    let text = status.message();
    let bare = text.strip_prefix("etcdserver: ").unwrap_or(text);
    let is_read = effect == Effect::Read;
    let other = || Failure::new(Kind::Other, format!("{address} refused: {bare}"));
    let denied = |message: &str| Failure::new(Kind::Denied, message);
    if let Some(failure) = serves_nobody(bare, text, address) {
        return (failure, true);
    }
    if let Some((kind, hint)) = crate::member::advice(bare) {
        return (Failure::new(kind, format!("{address} refused: {bare}")).hint(hint), false);
    }
    match status.code() {
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown => {
            let cause =
                std::error::Error::source(status).map_or_else(|| text.to_owned(), root_cause);
            let message = format!("{address} did not complete the request");
            if is_refused_certificate(&cause) {
                let hint = advice(&cause).unwrap_or("show another certificate");
                return (Failure::new(Kind::Unreachable, message).cause(cause).hint(hint), true);
            }
            let failure = Failure::new(Kind::Unknown, message).cause(cause);
            if is_read {
                (failure.hint("ask again; `althing status` shows who leads"), true)
            } else {
                (unknown_write(failure), false)
            }
        }
        Code::PermissionDenied => {
            let hint = "`althing user get` and `role get` show what a user may; root may grant it";
            (denied(PERMISSION_DENIED).hint(hint), false)
        }
        Code::Unauthenticated => {
            let failure = denied("the cluster does not know the user any more").cause(bare);
            (failure.hint("sign in anew: the password may have been changed"), false)
        }
        Code::InvalidArgument if bare == "user name is empty" => {
            let failure = denied("authentication required").cause("the request names no user");
            (failure.hint("name a user with --user NAME or ALTHING_USER"), false)
        }
        Code::InvalidArgument if bare.starts_with("authentication failed") => {
            let failure = denied("wrong user name or password").cause(bare);
            (failure.hint("look at --user, and at ALTHING_PASSWORD or --password-file"), false)
        }
        Code::Unimplemented => {
            let hint = "is this the client port of an Althing or etcd server?";
            (other().hint(hint), false)
        }
        Code::NotFound if bare == "requested lease not found" => {
            let failure = Failure::new(Kind::NotFound, "there is no such lease");
            (failure.hint("`althing lease list` shows those that there are"), false)
        }
        Code::OutOfRange if bare.contains("compacted") => {
            (other().hint("what was there before that is forgotten already"), false)
        }
        Code::OutOfRange if bare.contains("future revision") => {
            (other().hint("`althing status -o json` shows the newest revision"), false)
        }
        Code::ResourceExhausted if bare.contains("space exceeded") => {
            (other().hint("delete keys and compact, or raise the server's --quota"), false)
        }
        _ => match advice(bare) {
            Some(advice) => (other().hint(advice), false),
            None => (other(), false),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_write_is_unknown_and_is_not_sent_twice() {
        let address: Address = "a:1".parse().expect("an address");
        let judge = |code, text, effect| {
            let (failure, may_try_next) = judge(&Status::new(code, text), &address, effect);
            (failure.kind, may_try_next)
        };
        for (code, text, read, write) in [
            (
                Code::Unavailable,
                "etcdserver: no leader",
                (Kind::NoLeader, true),
                (Kind::NoLeader, true),
            ),
            (Code::Unavailable, "broken pipe", (Kind::Unknown, true), (Kind::Unknown, false)),
            (
                Code::Unavailable,
                "etcdserver: leader changed",
                (Kind::Unknown, true),
                (Kind::Unknown, false),
            ),
            (Code::InvalidArgument, "etcdserver: key", (Kind::Other, false), (Kind::Other, false)),
        ] {
            assert_eq!(judge(code, text, Effect::Read), read, "read: {text}");
            assert_eq!(judge(code, text, Effect::Write), write, "write: {text}");
        }
    }
}
