//! Shares the connections of a client, so that one blocked kind of request holds up no other.

use tokio::sync::{Semaphore, SemaphorePermit};

/// Maximum number of concurrent requests in each of the lanes `Messages` and `Ordinary`. Their
/// combined limit is one higher, so a full lane leaves a slot for the other.
const REQUESTS_MAX: usize = 4;
/// Maximum number of concurrent renewals of messages, and of sessions.
const RENEWALS_MAX: usize = 3;

/// A class of queries that share a limited number of connections.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Lane {
    Ordinary(Effect),
    Messages(Effect),
    /// Renewals of messages must not wait behind claims. Each consumer of a process can have one.
    MessageRenewal,
    /// Renewals of sessions must not wait behind claims or renewals of messages.
    SessionRenewal,
}

/// What a query is for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Effect {
    /// A read or a setup statement. It runs even while commits hang, so operators can investigate.
    Look,
    Change,
}

#[derive(Debug)]
pub(super) struct Slots {
    ordinary: Semaphore,
    messages: Semaphore,
    requests: Semaphore,
    message_renewals: Semaphore,
    session_renewals: Semaphore,
}

/// The right to use one connection, until it is dropped.
pub(super) type Slot<'a> = [Option<SemaphorePermit<'a>>; 2];

impl Lane {
    pub(crate) fn of(routine: &str) -> Self {
        match routine.trim_end_matches("_4") {
            "queue_renew" => Self::MessageRenewal,
            "renew" | "claims" => Self::SessionRenewal,
            "line" | "lines" | "counts" | "keys" | "list" | "reads" => Self::Ordinary(Effect::Look),
            "queue_names" | "queue_counts" | "queue_list" | "queue_peek" | "queue_unfinished"
            | "queue_find" | "queue_retries" | "queue_status" => Self::Messages(Effect::Look),
            _ if routine.starts_with("queue_") => Self::Messages(Effect::Change),
            _ => Self::Ordinary(Effect::Change),
        }
    }

    pub(super) const fn is_change(self) -> bool {
        matches!(self, Self::Ordinary(Effect::Change) | Self::Messages(Effect::Change))
    }
}

impl Slots {
    pub(super) fn new() -> Self {
        Self {
            ordinary: Semaphore::new(REQUESTS_MAX),
            messages: Semaphore::new(REQUESTS_MAX),
            requests: Semaphore::new(REQUESTS_MAX + 1),
            message_renewals: Semaphore::new(RENEWALS_MAX),
            session_renewals: Semaphore::new(RENEWALS_MAX),
        }
    }

    pub(super) async fn take(&self, lane: Lane) -> Slot<'_> {
        let own = match lane {
            Lane::Ordinary(_) => &self.ordinary,
            Lane::Messages(_) => &self.messages,
            Lane::MessageRenewal => return [self.message_renewals.acquire().await.ok(), None],
            Lane::SessionRenewal => return [self.session_renewals.acquire().await.ok(), None],
        };
        [own.acquire().await.ok(), self.requests.acquire().await.ok()]
    }
}
