//! How the machines of a pool are doing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use althing_engine_api::ErrorKind;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

/// A run in which no machine has ever answered gives up after this many tries of each.
const CONNECT_TRIES_MAX: u32 = 5;
const ANSWER_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The state of each machine of a pool, for its workers and for the user.
#[derive(Default)]
pub struct MachineStates {
    /// The state of each ssh host, node or batch of Slurm jobs, by name.
    states: Mutex<BTreeMap<String, State>>,
    /// The number of links to each machine that has had one.
    links: Mutex<BTreeMap<String, usize>>,
}

pub(crate) enum State {
    Starting,
    Working,
    /// Slurm has yet to grant a machine.
    Queued(String),
    Unreachable {
        tries: u32,
        reason: String,
    },
    Unfit(String),
}

impl MachineStates {
    /// Returns the machines that take tasks now.
    pub fn working(&self) -> BTreeSet<String> {
        self.links
            .lock()
            .iter()
            .filter(|(_, count)| **count > 0)
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Returns whether the run has had a link to this machine, and so has printed its warnings.
    pub fn knows(&self, machine: &str) -> bool {
        self.links.lock().contains_key(machine)
    }

    /// Returns what the run waits for, or why it would wait in vain.
    pub fn prospect(&self) -> Result<String, (ErrorKind, String)> {
        let has_worked = !self.links.lock().is_empty();
        let mut awaited = Vec::new();
        let mut reasons = Vec::new();
        let mut kind = ErrorKind::Unreachable;

        for (name, state) in &*self.states.lock() {
            match state {
                State::Unreachable { tries: CONNECT_TRIES_MAX.., reason } if !has_worked => {
                    reasons.push(format!("{name}: {reason}"))
                }
                State::Unfit(reason) => {
                    kind = ErrorKind::Aborted;
                    reasons.push(format!("{name}: {reason}"));
                }
                State::Queued(why) => awaited.push(format!("{name} ({why})")),
                _ => awaited.push(name.clone()),
            }
        }

        // The user has already seen a warning for each machine, so three examples are enough.
        reasons.truncate(3);
        if awaited.is_empty() && !reasons.is_empty() {
            Err((kind, reasons.join("; ")))
        } else {
            Ok(awaited.join(", "))
        }
    }

    /// Returns the machines that take tasks now, or in a moment.
    pub(crate) fn available_soon(&self) -> BTreeSet<String> {
        let mut names = self.working();
        let states = self.states.lock();
        names.extend(
            states
                .iter()
                .filter(|(_, state)| matches!(state, State::Starting))
                .map(|(name, _)| name.clone()),
        );
        names
    }

    /// Resolves when each host has answered or failed, or after `patience`. One that answers has
    /// ended the commands that an earlier run could not reach, and no other may repeat them before.
    pub async fn wait_for_first_answers(&self, patience: Duration) {
        let is_starting =
            || self.states.lock().values().any(|state| matches!(state, State::Starting));
        let answers = async {
            while is_starting() {
                sleep(ANSWER_POLL_INTERVAL).await;
            }
        };
        let _ = timeout(patience, answers).await;
    }

    pub(crate) fn is_starting(&self, name: &str) -> bool {
        matches!(self.states.lock().get(name), Some(State::Starting))
    }

    pub(crate) fn set(&self, name: &str, state: State) {
        self.states.lock().insert(name.to_owned(), state);
    }

    /// Counts a link until the result is dropped.
    pub(crate) fn register_link<'a>(&'a self, name: &'a str) -> impl Sized + 'a {
        self.states.lock().entry(name.to_owned()).and_modify(|state| *state = State::Working);
        *self.links.lock().entry(name.to_owned()).or_default() += 1;
        scopeguard::guard(name, |name| {
            _ = self.links.lock().entry(name.to_owned()).and_modify(|count| *count -= 1)
        })
    }
}
