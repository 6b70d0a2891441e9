//! Holds a lock or leadership while a command runs, or until a signal. Used by `lock` and `elect`.

mod group;
mod leash;
mod under;
mod wait;

pub(crate) use group::run_if_watchdog;
pub(crate) use leash::run_if_leashed;
pub(crate) use wait::WaitArguments;

use std::convert::Infallible;
use std::ffi::OsString;
use std::future::IntoFuture as _;
use std::io::IsTerminal as _;
use std::pin::pin;
use std::time::Duration;

use althing::{Acquire, Althing, Guard};
use tokio::time::timeout;

use crate::Outcome;
use crate::failure::{Failure, Kind};
use crate::output::Format;
use crate::signals::{Signals, exit_code};
use under::Under;

/// The hint for finding the current holder.
const WHO: &str = "`althing locks NAME`, with the same --engine, shows the holder";

/// Prints a notice on a terminal after one second of waiting. Never returns.
async fn say_that_it_waits() -> Infallible {
    tokio::time::sleep(Duration::from_secs(1)).await;
    if std::io::stderr().is_terminal() {
        eprintln!("waiting in the queue; {WHO}");
    }
    std::future::pending().await
}

/// Signals within this time of starting the release are ignored, as they were meant for the child.
const COMMANDS_OWN: Duration = Duration::from_secs(1);

/// The result of waiting for a lock or leadership.
#[derive(Debug)]
pub(crate) enum Acquired {
    Held(Held),
    /// A signal interrupted the wait. Contains the exit code.
    Interrupted(u8),
}

/// An acquired lock or leadership, with the connection that renews its lease.
#[derive(Debug)]
pub(crate) struct Held {
    althing: Althing,
    guard: Guard,
}

impl Held {
    /// Waits until `request` is granted. On an error or a signal, closes the connection, which
    /// removes the request from the wait queue.
    pub(crate) async fn acquire(
        althing: Althing,
        request: Acquire,
        signals: &mut Signals,
    ) -> Result<Acquired, Failure> {
        let got = tokio::select! {
            got = request.into_future() => got.map(Ok),
            signal = signals.received() => Ok(Err(exit_code(signal))),
            never = say_that_it_waits() => match never {},
        };
        match got {
            Ok(Ok(guard)) => Ok(Acquired::Held(Self { althing, guard })),
            Ok(Err(code)) => {
                althing.close().await;
                Ok(Acquired::Interrupted(code))
            }
            Err(error) => {
                althing.close().await;
                let (is_busy, failure) = (error.is_busy(), Failure::from(error));
                Err(if is_busy { failure.hint(WHO) } else { failure })
            }
        }
    }

    pub(crate) fn guard(&self) -> &Guard {
        &self.guard
    }

    /// Returns the environment variables for the child command, with names that begin with
    /// `prefix`.
    pub(crate) fn variables(&self, prefix: &str, lease: String) -> Vec<(String, OsString)> {
        let variables = [
            ("TOKEN", Some(self.guard.token().to_string())),
            ("LEASE", Some(lease)),
            ("KEY", self.guard.key()),
        ];
        let named = |(name, value): (&str, Option<String>)| {
            Some((format!("{prefix}_{name}"), value?.into()))
        };
        variables.into_iter().filter_map(named).collect()
    }

    /// Holds the lock until a signal arrives or the lock is lost, then releases it. Releases it
    /// immediately if `printed`, the result of printing the token, is an error.
    pub(crate) async fn until_a_signal(
        self,
        told: Result<(), Failure>,
        signals: &mut Signals,
    ) -> Result<Outcome, Failure> {
        if let Err(failure) = told {
            // The output error matters more than an error of the release.
            let _ = self.give_back(signals).await;
            return Err(failure);
        }
        tokio::select! {
            _ = self.guard.lost() => {}
            _ = signals.received() => {}
        }
        self.give_back(signals).await.map(|()| Outcome::Done)
    }

    /// Runs `command` with `variables` in its environment and releases the lock when it exits. If
    /// the lock is lost first, terminates the command before another process can acquire the lock.
    pub(crate) async fn run(
        self,
        command: &[OsString],
        variables: &[(String, OsString)],
        signals: &mut Signals,
    ) -> Result<Outcome, Failure> {
        let mut under = match Under::start(command, variables) {
            Ok(under) => under,
            Err(failure) => {
                // The start error matters more than an error of the release.
                let _ = self.give_back(signals).await;
                return Err(failure);
            }
        };
        let code = {
            let mut loss = pin!(self.guard.lost());
            loop {
                tokio::select! {
                    code = under.ended() => break Some(code),
                    _ = &mut loss => break None,
                    signal = signals.received() => under.forward(signal),
                }
            }
        };
        let Some(code) = code else {
            under.end_within(self.guard.grace()).await;
            drop(under);
            return self.give_back(signals).await.map(|()| Outcome::Done);
        };
        drop(under);
        match self.give_back(signals).await {
            Err(failure) if failure.kind == Kind::Lost => Err(failure),
            // The command has finished, and the lock will expire with its lease.
            Err(failure) => {
                failure.report(Format::Table);
                Ok(Outcome::Exit(code))
            }
            Ok(()) => Ok(Outcome::Exit(code)),
        }
    }

    /// Releases the lock and revokes the lease. Fails with `Kind::Lost` if the lock was already
    /// lost. Waits for an unresponsive server until a signal interrupts it.
    async fn give_back(self, signals: &mut Signals) -> Result<(), Failure> {
        let hint = "protect writes with the fencing token, and reject older tokens";
        let releasing = async {
            let released = self.guard.release().await;
            self.althing.close().await;
            released
        };
        let impatience = async {
            // A terminal sends Ctrl-C to both the child and this process. That signal must not
            // abort the release.
            let passing = async {
                loop {
                    signals.received().await;
                }
            };
            let _: Result<(), _> = timeout(COMMANDS_OWN, passing).await;
            signals.received().await
        };
        let released = tokio::select! {
            released = releasing => released,
            _ = impatience => {
                let message = "interrupted before the release was confirmed";
                let expiry = "the lock is released when its lease expires";
                return Err(Failure::new(Kind::Unknown, message).hint(expiry));
            }
        };
        released.map_err(|error| {
            let is_lost = error.is_lost();
            let failure = Failure::from(error);
            if is_lost { failure.hint(hint) } else { failure }
        })
    }
}
