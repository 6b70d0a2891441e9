//! Something that is held while a command runs, or until Ctrl-C.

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

/// How to find out who is before us.
const WHO: &str = "`althing locks NAME`, with the same --engine, shows the holder";

/// Tells whoever sits there why nothing happens.
async fn say_that_it_waits() -> Infallible {
    tokio::time::sleep(Duration::from_secs(1)).await;
    if std::io::stderr().is_terminal() {
        eprintln!("waiting in the queue; {WHO}");
    }
    std::future::pending().await
}

/// Signals that come no later than this after the end of a command were meant for it.
const COMMANDS_OWN: Duration = Duration::from_secs(1);

/// How the wait for something ended.
#[derive(Debug)]
pub(crate) enum Acquired {
    Held(Held),
    /// A signal asked to end while waiting; this is the exit code for that.
    Interrupted(u8),
}

/// Something that is held, until it is given back or lost.
#[derive(Debug)]
pub(crate) struct Held {
    althing: Althing,
    guard: Guard,
}

impl Held {
    /// Waits for what is wished. Whatever ends the wait otherwise, nothing is left behind.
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

    /// What a command finds in its environment: variables that begin with `prefix`.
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

    /// Holds on until a signal asks to end, and gives it back then; at once, if whoever wants it
    /// could not be `told`.
    pub(crate) async fn until_a_signal(
        self,
        told: Result<(), Failure>,
        signals: &mut Signals,
    ) -> Result<Outcome, Failure> {
        if let Err(failure) = told {
            // That is what the user must hear.
            let _ = self.give_back(signals).await;
            return Err(failure);
        }
        tokio::select! {
            _ = self.guard.lost() => {}
            _ = signals.received() => {}
        }
        self.give_back(signals).await.map(|()| Outcome::Done)
    }

    /// Runs `command` with these variables in its environment, and gives back what is held when it
    /// ends. Where it is lost before, the command is ended, and gone before another can hold it.
    pub(crate) async fn run(
        self,
        command: &[OsString],
        variables: &[(String, OsString)],
        signals: &mut Signals,
    ) -> Result<Outcome, Failure> {
        let mut under = match Under::start(command, variables) {
            Ok(under) => under,
            Err(failure) => {
                // That the command cannot be run is what the user must hear.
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
            // The command has done its work, and what it held ends with its lease.
            Err(failure) => {
                failure.report(Format::Table);
                Ok(Outcome::Exit(code))
            }
            Ok(()) => Ok(Outcome::Exit(code)),
        }
    }

    /// Gives it back, and ends the lease also where it was lost before, which is the error then. It
    /// takes as long as no server answers, but for a signal.
    async fn give_back(self, signals: &mut Signals) -> Result<(), Failure> {
        let hint = "protect writes with the fencing token, and reject older tokens";
        let releasing = async {
            let released = self.guard.release().await;
            self.althing.close().await;
            released
        };
        let impatience = async {
            // The terminal tells the command of its Ctrl-C, and us: that one was not about this.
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
