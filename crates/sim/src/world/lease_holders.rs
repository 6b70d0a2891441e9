//! The lease workload: grants, attached keys and keep-alives.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_core::{Random, Time};
use althing_keyspace::{Command, Put};

use super::{Phase, RequestRecord, World};
use crate::Protocol;
use crate::client::RequestKind;
use crate::convert::lease_key;
use crate::coverage::Mark;
use crate::invariants::Invariant;
use crate::linearizability::{Action, Operation};
use crate::shared::{Event, Reply};

/// Simulated lease holders. They grant leases, attach a key to each, renew them for a while and
/// then abandon them.
#[derive(Debug)]
pub(super) struct LeaseHolders {
    /// The TTL in seconds of each lease that is still being renewed.
    held: BTreeMap<i64, i64>,
    last: i64,
    /// The outstanding lease requests, by request index.
    pending: BTreeMap<usize, LeaseRequest>,
    random: Random,
}

#[derive(Clone, Copy, Debug)]
struct LeaseRequest {
    lease: i64,
    ttl: i64,
    at: Time,
    /// Whether the request starts or extends the TTL. Attaching a key does not.
    starts_ttl: bool,
}

/// The client number of lease holders. No ordinary client uses it.
const LEASE_HOLDER_CLIENT_ID: u32 = u32::MAX;
/// Maximum number of leases that are renewed at the same time.
const HELD_LEASES_MAX: usize = 3;
/// Maximum time between two lease requests.
const REQUEST_INTERVAL_MAX: Duration = Duration::from_millis(300);

impl LeaseHolders {
    pub(super) const fn new(random: Random) -> Self {
        Self { held: BTreeMap::new(), last: 0, pending: BTreeMap::new(), random }
    }

    /// Draws the next lease request.
    fn next_request(&mut self) -> (LeaseRequest, RequestKind) {
        let pending =
            |lease, ttl, starts_ttl| LeaseRequest { lease, ttl, at: Time::ZERO, starts_ttl };
        let count = self.held.len();
        if count == 0 || (count < HELD_LEASES_MAX && self.random.chance(0.3)) {
            self.last += 1;
            let ttl = [1, 1, 2, 4][self.random.below(4) as usize];
            self.held.insert(self.last, ttl);
            let kind = RequestKind::Write(Command::LeaseGrant { id: self.last, ttl });
            return (pending(self.last, ttl, true), kind);
        }
        let at = self.random.below(count as u64) as usize;
        let (lease, ttl) = self.held.iter().nth(at).map(|(id, ttl)| (*id, *ttl)).expect("counted");
        match self.random.below(10) {
            0..3 => {
                let mut put = Put::new(lease_key(lease).as_str(), "held");
                put.lease = lease;
                (pending(lease, ttl, false), RequestKind::Write(Command::Put(put)))
            }
            draw => {
                if draw == 9 {
                    self.held.remove(&lease);
                }
                (pending(lease, ttl, true), RequestKind::Renew(lease))
            }
        }
    }
}

impl<P: Protocol> World<P> {
    /// Sends one lease request and schedules the next.
    pub(super) fn send_lease_request(&mut self) {
        if matches!(self.phase, Phase::Converging | Phase::Done) {
            return;
        }
        let leader = self.leader();
        let count = self.nodes.len() as u64;
        let Some(holders) = &mut self.holders else { return };
        let pause = holders.random.duration(Duration::ZERO, REQUEST_INTERVAL_MAX);
        self.shared.queue.push(self.shared.now + pause, Event::LeaseRequest);
        let node = match leader {
            Some(leader) if holders.random.chance(0.8) => leader,
            _ => holders.random.below(count) as usize,
        };
        let (pending, kind) = holders.next_request();
        let Some(incarnation) = self.nodes[node].server().map(|_| self.nodes[node].incarnation)
        else {
            return;
        };
        let request = self.requests.len();
        holders.pending.insert(request, LeaseRequest { at: self.shared.now, ..pending });
        self.requests.push(RequestRecord {
            operation: Operation {
                client: LEASE_HOLDER_CLIENT_ID,
                key: 0,
                called: self.history_clock,
                returned: None,
                action: Action::Get,
                observed: None,
            },
            is_in_history: false,
            is_refused: false,
        });
        self.shared.log_to_timeline(node, || {
            format!("receives a request for lease {}: {kind:?}", pending.lease)
        });
        self.dispatch_or_defer(Event::ClientRequest { node, incarnation, request, key: 0, kind });
    }

    /// Handles the response if it belongs to a lease holder. Returns whether it does.
    pub(super) fn try_handle_lease_reply(&mut self, request: usize, reply: Reply) -> bool {
        if self.requests[request].operation.client != LEASE_HOLDER_CLIENT_ID {
            return false;
        }
        let pending = self.holders.as_mut().and_then(|holders| holders.pending.remove(&request));
        let Some(LeaseRequest { lease, ttl, at, starts_ttl: true }) = pending else { return true };
        if reply == Reply::DoneUnobserved {
            self.shared.mark(Mark::LeaseHeld);
            let ttl = Duration::from_secs(ttl.unsigned_abs());
            if let Some(why) = self.shared.leases.record_grant_or_renewal(lease, ttl, at) {
                self.shared.checker.report(Invariant::Lease, why);
            }
        }
        true
    }
}
