//! A connection that outlives its server: where one member fails, the next one is asked.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Instant, timeout_at};
use tonic::{Response, Status};

use super::members::{Channel, Members, Pass};
use super::refusal;
use crate::engines::runtime_probe::RuntimeProbe;
use crate::{Error, ErrorKind};

/// The pause between two requests that came to nothing.
const PAUSE: Duration = Duration::from_millis(50);

/// More requests than this wait here for their turn, where that is not taken for a member's
/// silence.
const AT_ONCE_MAX: usize = 64;

/// One connection at a time, to one of the members.
#[derive(Debug)]
pub(super) struct Link {
    members: Arc<Members>,
    /// How long a call may take, over all members.
    timeout: Duration,
    current: Mutex<Current>,
    turns: Semaphore,
}

#[derive(Debug)]
struct Current {
    /// How often it has moved on; whose turn it is follows from that.
    turn: usize,
    channel: Option<(Channel, Pass, RuntimeProbe)>,
}

/// Whether a request that may have been carried out can be made again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Repeat {
    /// Nothing comes of the second one that did not come of the first, however late that arrives.
    Harmless,
    /// The caller makes it again, and has to know that there was a first one.
    ByCaller,
    /// Its answer would be about what the first one did.
    Never,
}

impl Link {
    /// A link that begins with the member at this position. Nothing is connected yet.
    pub(super) fn new(members: Arc<Members>, first: usize, timeout: Duration) -> Self {
        let current = Mutex::new(Current { turn: first, channel: None });
        Self { members, timeout, current, turns: Semaphore::new(AT_ONCE_MAX) }
    }

    /// Sends a request to one member after the other until one answers, or the time is over.
    ///
    /// One that hangs is waited for only its share of the time, if the request can be repeated. If
    /// it cannot, the next one is asked only while it is certain that nothing has happened. Where
    /// nobody can be reached at all, or all want another certificate, that is said at once.
    pub(super) async fn call<T, F>(
        &self,
        repeat: Repeat,
        request: impl Fn(Channel) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let _turn = self.turns.acquire().await;
        let deadline = Instant::now() + self.timeout;
        let mut share = self.timeout / (self.count() + 1);
        let mut failed: Option<Error> = None;
        let mut refused = 0;
        loop {
            let (turn, channel, pass) = match timeout_at(deadline, self.connection()).await {
                Ok(Ok(connection)) => connection,
                Ok(Err(error)) => return Err(failed.unwrap_or(error)),
                Err(_) => return Err(failed.unwrap_or_else(|| self.unreachable())),
            };
            let until = match repeat {
                Repeat::Harmless | Repeat::ByCaller => deadline.min(Instant::now() + share),
                Repeat::Never => deadline,
            };
            let address = self.address(turn);
            let error = match timeout_at(until, request(channel)).await {
                Ok(Ok(answer)) => return Ok(answer.into_inner()),
                Ok(Err(status)) => {
                    let has_old_token =
                        refusal::wants_new_token(&status) && self.members.forget(&pass);
                    let error = refusal::judge(status, address);
                    if !error.is_transient() && !has_old_token {
                        return Err(error);
                    }
                    error
                }
                Err(_) => {
                    Error::new(ErrorKind::Unknown, format!("{address} did not answer in time"))
                }
            };
            self.abandon(turn).await;
            refused += u32::from(refusal::is_of_certificates(&error));
            if refused == self.count() {
                return Err(error);
            }
            let is_unknown = error.kind() == ErrorKind::Unknown;
            if is_unknown && repeat != Repeat::Harmless || Instant::now() + PAUSE >= deadline {
                return Err(failed.filter(|_| !is_unknown).unwrap_or(error));
            }
            // The first connection may only have died unnoticed; after that, something goes on.
            if failed.is_some() {
                tokio::time::sleep(PAUSE).await;
            }
            // What may have happened once stays possible, whatever the next one says.
            if is_unknown || failed.is_none() {
                failed = Some(error);
            }
            share = self.timeout.min(share * 2);
        }
    }

    /// The connection, made where there is none, and whose turn it is.
    async fn connection(&self) -> Result<(usize, Channel, Pass), Error> {
        let mut current = self.current.lock().await;
        if let Some((channel, pass, runtime_probe)) = &current.channel
            && !runtime_probe.is_gone()
        {
            return Ok((current.turn, channel.clone(), pass.clone()));
        }
        let share = self.timeout / self.count();
        let mut failed = None;
        for _ in 0..self.count() {
            let address = self.address(current.turn);
            let connected = timeout_at(Instant::now() + share, self.members.connect(address));
            match connected.await {
                Ok(Ok((channel, pass))) => {
                    current.channel = Some((channel.clone(), pass.clone(), RuntimeProbe::here()));
                    return Ok((current.turn, channel, pass));
                }
                Ok(Err(error)) if !error.is_transient() => return Err(error),
                Ok(Err(error)) => failed = Some(error),
                Err(_) => {
                    let message = format!("cannot reach {address} in {share:?}");
                    failed = Some(Error::new(ErrorKind::Unreachable, message));
                }
            }
            current.turn = current.turn.wrapping_add(1);
        }
        let failed = failed.expect("there is a member");
        Err(if self.count() == 1 { failed } else { self.unreachable().caused_by(failed) })
    }

    fn unreachable(&self) -> Error {
        let all = self.members.addresses().join(", ");
        Error::new(ErrorKind::Unreachable, format!("cannot reach a member at {all}"))
            .hint(refusal::NOT_RUNNING)
    }

    /// How many members there are.
    fn count(&self) -> u32 {
        u32::try_from(self.members.addresses().len()).expect("a URL is shorter than that")
    }

    /// Turns to the next member, unless that was done since.
    async fn abandon(&self, turn: usize) {
        let mut current = self.current.lock().await;
        if current.turn == turn {
            *current = Current { turn: turn.wrapping_add(1), channel: None };
        }
    }

    fn address(&self, turn: usize) -> &str {
        let addresses = self.members.addresses();
        &addresses[turn % addresses.len()]
    }
}
