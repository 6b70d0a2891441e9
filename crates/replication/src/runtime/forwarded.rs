//! Matches responses to the requests that were forwarded to the leader.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use althing_core::Time;
use tokio::sync::oneshot;

use crate::runtime::RequestError;

/// Requests of local clients that were forwarded to another member and await a response.
#[derive(Debug)]
pub struct ForwardedRequests<A> {
    capacity: usize,
    timeout: Duration,
    last_id: u64,
    pending: HashMap<u64, oneshot::Sender<Result<A, RequestError>>>,
    /// Sorted by deadline, because all requests have the same timeout.
    deadlines: VecDeque<(Time, u64)>,
}

impl<A> ForwardedRequests<A> {
    /// Creates a table for at most `capacity` requests, which time out after `timeout`. The first
    /// request ID must differ between runs, because responses for an earlier run can still arrive.
    pub fn new(capacity: usize, timeout: Duration, first: u64) -> Self {
        let pending = HashMap::new();
        let deadlines = VecDeque::new();
        Self { capacity, timeout, last_id: first, pending, deadlines }
    }

    /// Registers a request and returns its ID. Fails the request and returns `None` if the table is
    /// full.
    pub fn register(
        &mut self,
        now: Time,
        respond: oneshot::Sender<Result<A, RequestError>>,
    ) -> Option<u64> {
        if self.pending.len() >= self.capacity {
            // The client may have disconnected.
            let _ = respond.send(Err(RequestError::Overloaded));
            return None;
        }

        self.last_id = self.last_id.wrapping_add(1);
        self.pending.insert(self.last_id, respond);
        self.deadlines.push_back((now + self.timeout, self.last_id));
        Some(self.last_id)
    }

    /// Delivers a response to the waiting client.
    pub fn complete(&mut self, id: u64, response: A) {
        if let Some(respond) = self.pending.remove(&id) {
            let _ = respond.send(Ok(response));
        }
    }

    /// Fails the requests that have timed out.
    pub fn expire(&mut self, now: Time) {
        while let Some((_, id)) = self.deadlines.pop_front_if(|(deadline, _)| *deadline <= now) {
            if let Some(respond) = self.pending.remove(&id) {
                let _ = respond.send(Err(RequestError::TimedOut));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_forwarded_request_completes_or_fails() {
        let mut requests = ForwardedRequests::new(2, Duration::from_secs(1), 7);
        let register = |requests: &mut ForwardedRequests<&'static str>| {
            let (respond, outcome) = oneshot::channel();
            (requests.register(Time::ZERO, respond).expect("there is room"), outcome)
        };
        let (first, mut completed) = register(&mut requests);
        let (second, mut forgotten) = register(&mut requests);
        assert_ne!(first, second);
        let (respond, mut refused) = oneshot::channel();
        assert_eq!(requests.register(Time::ZERO, respond), None, "there is no room for a third");
        assert_eq!(refused.try_recv(), Ok(Err(RequestError::Overloaded)));
        requests.complete(first, "yes");
        requests.complete(first, "no");
        requests.expire(Time::ZERO + Duration::from_secs(1));
        requests.complete(second, "late");
        assert_eq!(completed.try_recv(), Ok(Ok("yes")));
        assert_eq!(forgotten.try_recv(), Ok(Err(RequestError::TimedOut)));
    }
}
