//! A step or a reservation, as it is submitted and stored.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use althing_engine_api::{Error, ErrorKind};
use althing_work::queue::Message;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::address::{Address, is_task, is_url, is_wait};
use super::headers::Headers;
use super::{Operation, body};

const HTTP_TIMEOUT: Duration = Duration::from_secs(10);
/// The default time limit of a task. It includes the wait for a worker.
const TASK_TIMEOUT: Duration = Duration::from_secs(60);
/// The first and the longest pause between two attempts, in seconds.
const DEFAULT_BACKOFF_SECONDS: (f64, f64) = (0.2, 60.0);

/// A branch with an unknown field is refused, so that it never runs wrongly.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "an object")]
pub(super) struct Branch {
    #[serde(rename = "do", skip_serializing_if = "Option::is_none")]
    pub(super) action: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) undo: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) confirm: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) cancel: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) after: Option<BTreeSet<usize>>,
    pub(super) body: Box<RawValue>,
    /// The fields that are added to the body, each with the step whose result it gets.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) inputs: BTreeMap<String, usize>,
    #[serde(skip_serializing_if = "Headers::is_empty")]
    pub(super) headers: Headers,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) timeout_seconds: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) attempts: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) backoff_seconds: Option<(f64, f64)>,
    /// Whether it cannot be undone, and so decides the saga.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) pivot: bool,
    /// The HTTP statuses besides 409 that refuse `do`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) refusals: Vec<u16>,
    /// How long a service that has accepted a call may take to answer it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) callback_seconds: Option<f64>,
    /// By which a client that runs again finds its reservation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) name: Option<String>,
}

impl Branch {
    pub(super) fn address(&self, operation: Operation) -> Option<&str> {
        match operation {
            Operation::Do => self.action.as_deref(),
            Operation::Undo => self.undo.as_deref(),
            Operation::Confirm => self.confirm.as_deref(),
            Operation::Cancel => self.cancel.as_deref(),
        }
    }

    pub(super) fn addresses(&self) -> impl DoubleEndedIterator<Item = (Operation, &str)> {
        Operation::ALL
            .into_iter()
            .filter_map(|operation| Some((operation, self.address(operation)?)))
    }

    pub(super) fn set_address(&mut self, operation: Operation, address: String) {
        match operation {
            Operation::Do => self.action = Some(address),
            Operation::Undo => self.undo = Some(address),
            Operation::Confirm => self.confirm = Some(address),
            Operation::Cancel => self.cancel = Some(address),
        }
    }

    pub(super) fn has_task(&self) -> bool {
        self.addresses().any(|(_, address)| is_task(address))
    }

    pub(super) fn has_url(&self) -> bool {
        self.addresses().any(|(_, address)| is_url(address))
    }

    pub(super) fn timeout(&self, operation: Operation) -> Duration {
        let wait = self.address(operation).filter(|address| is_wait(address));
        if let Some(Ok(Address::Wait(time))) = wait.map(Address::parse) {
            return time;
        }
        match self.timeout_seconds {
            Some(seconds) => duration_from_seconds(seconds),
            None if self.address(operation).is_some_and(is_task) => TASK_TIMEOUT,
            None => HTTP_TIMEOUT,
        }
    }

    pub(super) fn callback_time(&self) -> Option<Duration> {
        self.callback_seconds.map(duration_from_seconds)
    }

    pub(super) fn backoff(&self) -> (Duration, Duration) {
        let (first, longest) = self.backoff_seconds.unwrap_or(DEFAULT_BACKOFF_SECONDS);
        (duration_from_seconds(first), duration_from_seconds(longest))
    }

    /// Validates what steps and reservations share, and gives it its stored form.
    pub(super) fn normalize(&mut self, name: &str) -> Result<(), Error> {
        for (operation, address) in self.addresses() {
            Address::check(address, format_args!("`{operation}` of {name}"))?;
        }
        self.headers.normalize()?;
        self.body = body::normalize(self.body.get())?;

        match self.describe_defect() {
            Some(fault) => Err(Error::new(ErrorKind::Input, format!("{name} {fault}"))),
            None => Ok(()),
        }
    }

    /// Returns what is wrong with the branch, as the end of a sentence about it.
    fn describe_defect(&self) -> Option<&'static str> {
        let is_time = |seconds: f64| (0.001..=Message::DELAY_MAX.as_secs_f64()).contains(&seconds);
        let (first, longest) = self.backoff_seconds.unwrap_or(DEFAULT_BACKOFF_SECONDS);
        let limits = [self.timeout_seconds, self.callback_seconds].into_iter().flatten();
        if !limits.chain([first, longest]).all(is_time) {
            return Some("needs times from 1 ms to 366 days");
        }

        if first > longest {
            return Some("needs the first pause of its backoff before the longest");
        }
        if self.attempts == Some(0) {
            return Some("needs at least one attempt");
        }
        if !self.headers.is_empty() && !self.has_url() {
            return Some("is a task, which takes no headers; put the values in its body");
        }

        if !self.refusals.iter().all(|status| (300..600).contains(status)) {
            return Some("needs statuses from 300 to 599 as its refusals");
        }
        if !self.refusals.is_empty() && !self.action.as_deref().is_some_and(is_url) {
            return Some("has refusals, which only the URL of a step can give");
        }
        if self.lacks_body() {
            return Some("has a body that Althing reserves for itself");
        }

        let mut waits = self.addresses().filter(|(_, address)| is_wait(address));
        if let Some((operation, _)) = waits.next_back()
            && (operation != Operation::Do
                || self.undo.is_some()
                || self.callback_seconds.is_some())
        {
            return Some("waits, so it must be a step without `undo` and `callback_seconds`");
        }

        if !self.has_task() && self.inputs.is_empty() {
            return None;
        }
        let Some(fields) = body::fields(&self.body) else {
            return Some("needs an object as its body, because it is a task or has inputs");
        };

        let is_doubled = self.inputs.keys().any(|name| fields.contains_key(name));
        is_doubled.then_some("has one field both in its body and in its inputs")
    }
}

fn duration_from_seconds(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds).unwrap_or(Message::DELAY_MAX)
}
