//! Runs the clients, records their history, and checks recovery and convergence.

use std::time::Duration;

use althing_consensus::Replica;
use althing_core::{Index, NodeId, Time};

use super::{OVERLOAD_CLIENTS, Phase, RequestRecord, World};
use crate::Protocol;
use crate::client::ClientRequest;
use crate::coverage::Mark;
use crate::invariants::Invariant;
use crate::linearizability::{self, Action, Observed, Operation, Verdict};
use crate::shared::{Event, Reply};

/// Maximum delay that a client under a steady load catches up on.
const CLIENT_SCHEDULE_LAG_MAX: Duration = Duration::from_secs(60);

/// The pause between the requests of an overload client, unless the load is steady.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(1);
/// Under a steady load, the overload clients together send this multiple of the normal request
/// rate.
const OVERLOAD_FACTOR: u32 = 10;

impl<P: Protocol> World<P> {
    pub(super) fn send_request(&mut self, client: usize) {
        let is_extra = client >= self.shared.profile.load.clients;
        let is_over = is_extra && self.shared.now >= self.overload_until;
        if is_over
            || self.clients[client].is_manual
            || matches!(self.phase, Phase::Converging | Phase::Done)
        {
            return;
        }
        let node = self.clients[client].node;
        self.clients[client].node = self.redirect_to_member(node);
        let count = self.nodes.len();
        let fresh = self.requests.len() as u64 + 1;
        let revision = self.nodes[self.clients[client].node]
            .server()
            .map_or(1, |server| server.keyspace().revision());
        let ClientRequest { key, action, kind } =
            self.clients[client].next_request(&self.shared.profile.load, count, fresh, revision);
        let node = self.clients[client].node;
        if self.phase != Phase::Injecting {
            self.clients[client].node = self.next_serving_node(node);
        } else if self.shared.profile.load.period.is_some() {
            // Under a steady load, clients avoid nodes that are not members.
            self.clients[client].node = self.redirect_to_member(node);
        }
        let request = self.requests.len();
        self.history_clock += 1;
        self.request_count += u64::from(!is_extra);
        self.requests.push(RequestRecord {
            operation: Operation {
                client: u32::try_from(client).unwrap_or(u32::MAX),
                key,
                called: self.history_clock,
                returned: None,
                action: action.unwrap_or(Action::Get),
                observed: None,
            },
            is_in_history: action.is_some_and(|action| action != Action::Get),
            is_refused: false,
        });
        self.clients[client].pending_request = Some(request);
        if let Some(period) = self.shared.profile.load.period {
            let now = self.shared.now;
            let due = &mut self.clients[client].due;
            *due = (*due + period).max(now - CLIENT_SCHEDULE_LAG_MAX);
        }
        let deadline = self.shared.now + self.shared.profile.load.request_timeout;
        self.shared.queue.push(deadline, Event::ClientTimeout { client, request });
        let node = self.clients[client].node;
        let operation = &self.requests[request].operation;
        self.shared.log_to_timeline(node, || format!("receives {operation}"));
        let is_witness = self.shared.checker.is_witness(self.shared.ids[node]);
        if self.nodes[node].server().is_none() || is_witness {
            // The node is down or is the witness, so the client tries another one.
            self.shared.replies.push((request, Reply::Refused));
            self.clients[client].node = self.clients[client].random.below(count as u64) as usize;
            return;
        }
        // A paused node handles the request when it resumes, even if the client has timed out.
        self.dispatch_or_defer(Event::ClientRequest {
            node,
            incarnation: self.nodes[node].incarnation,
            request,
            key,
            kind,
        });
    }

    /// Returns the first running full member from `node` on. After the fault phase clients must
    /// reach one, or bad luck would look like a liveness violation.
    fn next_serving_node(&self, node: usize) -> usize {
        let members = self.shared.checker.committed_configuration();
        let serves = |node: &usize| {
            let id = self.shared.ids[*node];
            self.nodes[*node].server().is_some() && members.contains(id) && !members.is_witness(id)
        };
        let count = self.nodes.len();
        (node..node + count).map(|node| node % count).find(serves).unwrap_or(node)
    }

    pub(super) fn on_client_timeout(&mut self, client: usize, request: usize) {
        if self.clients[client].pending_request != Some(request) {
            return;
        }
        self.shared.mark(Mark::ClientTimeout);
        let count = self.nodes.len() as u64;
        let client_state = &mut self.clients[client];
        client_state.pending_request = None;
        client_state.node = client_state.random.below(count) as usize;
        let at = self.next_request_time(client, self.shared.now);
        self.shared.queue.push(at, Event::NextRequest { client });
    }

    fn overload_pause(&self) -> Duration {
        let load = &self.shared.profile.load;
        load.period.map_or(OVERLOAD_PAUSE, |period| {
            let usual = u32::try_from(load.clients).expect("there are few clients");
            period * OVERLOAD_CLIENTS as u32 / usual / OVERLOAD_FACTOR
        })
    }

    /// Returns when a client sends its next request: at `then`, or by its period under a steady
    /// load.
    fn next_request_time(&self, client: usize, then: Time) -> Time {
        match self.shared.profile.load.period {
            None => then,
            Some(_) if client >= self.shared.profile.load.clients => then,
            Some(_) => self.shared.now.max(self.clients[client].due),
        }
    }

    pub(super) fn deliver_replies(&mut self) {
        while let Some((request, reply)) = self.shared.replies.pop() {
            if self.try_handle_lease_reply(request, reply) {
                continue;
            }
            let client = self.requests[request].operation.client as usize;
            if self.clients[client].pending_request != Some(request) {
                continue;
            }
            self.clients[client].pending_request = None;
            self.on_reply(client, request, reply);
            let load = &self.shared.profile.load;
            let think_time = self.clients[client].random.duration(Duration::ZERO, load.think_time);
            let pause = if reply == Reply::Refused { load.think_time } else { think_time };
            let is_extra = client >= load.clients;
            let pause = if is_extra { self.overload_pause() } else { pause };
            let at = self.next_request_time(client, self.shared.now + pause);
            self.shared.queue.push(at, Event::NextRequest { client });
        }
    }

    fn on_reply(&mut self, client: usize, request: usize, reply: Reply) {
        self.history_clock += 1;
        let now = self.history_clock;
        let RequestRecord { operation, is_in_history, is_refused } = &mut self.requests[request];
        match reply {
            Reply::Done(observed) => {
                *is_in_history = true;
                operation.returned = Some(now);
                operation.observed = Some(observed);
                self.shared.trace.write_u64(observed.revision());
                if let Observed::SwapFailed { .. } = observed {
                    self.shared.coverage.mark(Mark::SwapKept);
                }
                if let Some(seen) = observed.seen_version() {
                    let value = seen.map(|found| found.value);
                    self.clients[client].remember_value(operation.key, value);
                } else if let Some(value) = operation.action.resulting_value() {
                    self.clients[client].remember_value(operation.key, value);
                }
                let node = self.clients[client].node;
                let at = self.shared.now;
                let id = self.shared.ids[node];
                self.shared.timeline.push_line(at, || format!("{id}  completes {operation}"));
                let called = operation.called;
                self.advance_recovery_phase(called, now, observed);
            }
            Reply::Refused => (*is_in_history, *is_refused) = (false, true),
            Reply::DoneUnobserved | Reply::Unknown => {}
        }
    }

    /// Tracks recovery: after the fault phase, a new write and then a new read must succeed.
    fn advance_recovery_phase(&mut self, called: u64, returned: u64, observed: Observed) {
        let Phase::Recovering { since, wrote: written } = &mut self.phase else { return };
        if called <= *since {
            return;
        }
        match written {
            None if observed.wrote() => *written = Some(returned),
            // Only a get counts as a read, because other operations go through the log even if they
            // write nothing.
            Some(written) if matches!(observed, Observed::Get { .. }) && called > *written => {
                self.phase = Phase::Converging;
            }
            _ => {}
        }
    }

    /// Ends the run if the nodes have converged, and schedules another check otherwise.
    pub(super) fn poll_convergence(&mut self) {
        if self.phase == Phase::Converging && self.verify_converged().is_ok() {
            self.phase = Phase::Done;
            return;
        }
        let at = self.shared.now + self.shared.profile.timing.heartbeat_interval;
        self.shared.queue.push(at, Event::CheckConvergence);
    }

    fn verify_converged(&self) -> Result<(), String> {
        let members = self.shared.checker.committed_configuration();
        if members.is_joint() {
            return Err(format!("the configuration is still joint: {members}"));
        }
        let mut first: Option<(NodeId, Index, u64)> = None;
        for (node, id) in self.nodes.iter().zip(&self.shared.ids) {
            if node.is_permanently_down || !members.contains(*id) {
                continue;
            }
            let Some(server) = node.server() else { return Err(format!("{id} is down")) };
            let status = server.replica().status();
            let applied = server.keyspace().applied();
            if applied != status.last.index || !server.is_disk_idle() {
                return Err(format!("{id} has applied {applied} of {}", status.last.index));
            }
            if server.awaits_turn(&self.shared) {
                return Err(format!("{id} gets no turn for its snapshot"));
            }
            if members.is_witness(*id) {
                // The witness has no state to compare, but must reach the same index.
                let index = first.map_or(applied, |(_, index, _)| index);
                if index != applied {
                    return Err(format!("the witness {id} is at {applied}, others at {index}"));
                }
                continue;
            }
            let state = (applied, server.keyspace().hash());
            let (other, index, hash) = *first.get_or_insert((*id, state.0, state.1));
            if (index, hash) != state {
                return Err(format!(
                    "{other} at {index} and {id} at {applied} have different states"
                ));
            }
        }
        Ok(())
    }

    pub(super) fn describe_liveness_failure(&self) -> String {
        let now = self.shared.now;
        match self.phase {
            Phase::Injecting => format!("livelock in the fault phase at {now}"),
            Phase::Recovering { wrote: None, .. } => format!("no write succeeded by {now}"),
            Phase::Recovering { .. } => format!("no read succeeded by {now}"),
            Phase::Converging | Phase::Done => {
                let why = self.verify_converged().err().unwrap_or_default();
                format!("the nodes did not converge by {now}: {why}")
            }
        }
    }

    pub(super) fn check_linearizability(&mut self) {
        let history: Vec<Operation> = std::mem::take(&mut self.requests)
            .into_iter()
            .filter(|request| request.is_in_history)
            .map(|request| request.operation)
            .collect();
        match linearizability::check(&history) {
            Verdict::Linearizable => {}
            Verdict::Violated(fault) => {
                self.shared.checker.report(Invariant::Linearizability, fault.to_string());
            }
            Verdict::Unknown { .. } => self.shared.undecided = true,
        }
    }
}
