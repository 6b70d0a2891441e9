//! Checks [`ClaimState`] against a model of PostgreSQL's advisory locks, in every interleaving.
//!
//! Two claims compete for one exclusive lock and share a session pool. Every decision comes from
//! the production state machine. The model supplies the server, the network, and tasks that
//! perform the returned actions as `acquire.rs` and `release.rs` do. It does not cover task
//! wakeups, timers, the registry or shared locks.

use std::collections::HashMap;
use std::time::Duration;

use althing_engine_api::engine::Token;

use super::state::{AcquireAction, ClaimState, LockResponse, ReleaseAction};

const NOW: Duration = Duration::ZERO;

/// Returns the value of every token and waiter ID, because the transitions never compare them.
fn token() -> Token {
    Token::new(1).expect("a nonzero token")
}

/// An index into [`World::sessions`].
type SessionId = usize;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Session {
    statement: Statement,
    holds_lock: bool,
    is_pooled: bool,
    /// Each side closes independently and notices the other's close later.
    is_closed_on_client: bool,
    is_closed_on_server: bool,
}

/// The progress of a session's current statement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Statement {
    #[default]
    None,
    TryLockSent,
    LockSent,
    Waiting,
    /// The lock is granted, but a cancel can still fail the statement.
    DrawingToken,
    LockResponded(LockResponse),
    UnlockSent,
    UnlockResponded {
        is_ok: bool,
    },
}

/// The next step of a claim's acquiring task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum AcquireStep {
    Request { waits: bool },
    AwaitResponse { waits: bool, session: SessionId },
    EnterLocalQueue,
    LeaveLocalQueue,
    Fail,
    Done,
}

/// The next step of a releasing task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum ReleaseStep {
    Begin,
    Cancel,
    AwaitCancel(SessionId),
    AwaitCancelAck,
    AwaitUnlock(SessionId),
    AwaitOther(SessionId),
    Done,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Client {
    state: ClaimState<SessionId, ()>,
    acquirer: AcquireStep,
    /// `leave` and `revoke` can release a claim concurrently.
    releasers: Vec<ReleaseStep>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    clients: [Client; 2],
    sessions: Vec<Session>,
    /// Cancels that are still in the network after their sender gave up, with the sending client.
    late_cancels: Vec<(usize, SessionId)>,
    faults_left: u8,
}

/// The successors of one world, each with the name of its step.
struct Successors<'a> {
    from: &'a World,
    next: Vec<(&'static str, World)>,
}

impl Successors<'_> {
    fn step(&mut self, name: &'static str, apply: impl FnOnce(&mut World)) {
        let mut world = self.from.clone();
        apply(&mut world);
        self.next.push((name, world));
    }

    fn fault(&mut self, name: &'static str, apply: impl FnOnce(&mut World)) {
        if self.from.faults_left > 0 {
            self.step(name, |world| {
                world.faults_left -= 1;
                apply(world);
            });
        }
    }

    /// Adds the steps of the server and the network for one session.
    fn add_server_steps(&mut self, id: SessionId) {
        let session = &self.from.sessions[id];
        if session.is_closed_on_server {
            if !session.is_closed_on_client {
                self.step("client notices disconnect", |world| world.close(id));
            }
            return;
        }
        if session.is_closed_on_client {
            self.step("server notices disconnect", |world| world.end_backend(id));
        } else {
            self.fault("connection breaks", |world| world.end_backend(id));
        }
        let is_free = session.holds_lock || !self.from.sessions.iter().any(|it| it.holds_lock);
        let (name, statement, holds_lock) = match session.statement {
            Statement::TryLockSent | Statement::LockSent | Statement::Waiting if is_free => {
                ("grant", Statement::DrawingToken, true)
            }
            Statement::TryLockSent => ("busy", Statement::LockResponded(LockResponse::Busy), false),
            Statement::LockSent => ("enqueue", Statement::Waiting, false),
            Statement::DrawingToken => {
                ("respond", Statement::LockResponded(LockResponse::Granted(token())), true)
            }
            Statement::UnlockSent => ("unlock", Statement::UnlockResponded { is_ok: true }, false),
            _ => return,
        };
        self.step(name, |world| {
            (world.sessions[id].statement, world.sessions[id].holds_lock) = (statement, holds_lock);
        });
    }

    fn add_acquirer_steps(&mut self, c: usize) {
        let from = self.from;
        match from.clients[c].acquirer {
            AcquireStep::Request { waits } => {
                self.step("request", |world| world.request(c, waits));
                self.fault("connect fails", |world| world.clients[c].acquirer = AcquireStep::Fail);
            }
            AcquireStep::AwaitResponse { waits, session: id } => {
                let session = &from.sessions[id];
                if let Statement::LockResponded(response) = session.statement {
                    self.step("response", |world| world.handle_response(c, id, waits, response));
                }
                if session.is_closed_on_client {
                    let error = LockResponse::Error;
                    self.step("request fails", |world| world.handle_response(c, id, waits, error));
                } else if from.clients[c].state.unconfirmed_since().is_some() {
                    self.fault("request times out", |world| world.close(id));
                }
                if session.statement == Statement::Waiting {
                    self.step("poll", |world| {
                        world.clients[c].state.confirm_waiting(|it| *it == id, token());
                    });
                }
            }
            AcquireStep::EnterLocalQueue => self.step("enter local queue", |world| {
                let Client { state, acquirer, .. } = &mut world.clients[c];
                let entered = state.enter_local_queue();
                *acquirer = entered.map_or(AcquireStep::Fail, |()| AcquireStep::LeaveLocalQueue);
            }),
            AcquireStep::LeaveLocalQueue => self.step("leave local queue", |world| {
                let Client { state, acquirer, .. } = &mut world.clients[c];
                let left = state.leave_local_queue(NOW);
                *acquirer =
                    left.map_or(AcquireStep::Fail, |()| AcquireStep::Request { waits: true });
            }),
            AcquireStep::Fail => self.step("fail", |world| {
                world.clients[c].state.fail(());
                world.clients[c].acquirer = AcquireStep::Done;
            }),
            AcquireStep::Done => {}
        }
        // A dropped try-lock or a position error aborts the claim. This allows it at any time.
        if !from.clients[c].state.is_released() {
            self.fault("abort", |world| world.abort(c));
        }
    }

    fn add_releaser_steps(&mut self, c: usize, r: usize) {
        let from = self.from;
        let releaser = from.clients[c].releasers[r];
        let goto = move |world: &mut World, next| world.clients[c].releasers[r] = next;
        match releaser {
            ReleaseStep::Begin => self.step("begin release", |world| {
                let next = world.begin_release(c);
                goto(world, next);
            }),
            ReleaseStep::Cancel => self.step("send cancel", |world| {
                let session = world.clients[c].state.begin_cancel();
                goto(world, session.map_or(ReleaseStep::Begin, ReleaseStep::AwaitCancel));
            }),
            ReleaseStep::AwaitCancel(id) => {
                self.add_cancel_steps(id, |world| goto(world, ReleaseStep::AwaitCancelAck));
            }
            ReleaseStep::AwaitCancelAck => self.step("cancel acknowledged", |world| {
                world.clients[c].state.on_cancel_acknowledged();
                goto(world, ReleaseStep::Begin);
            }),
            ReleaseStep::AwaitUnlock(id) => self.add_unlock_steps(c, r, id),
            ReleaseStep::AwaitOther(id) => {
                let finish = |world: &mut World| {
                    world.clients[c].state.finish_release();
                    goto(world, ReleaseStep::Done);
                };
                match from.clients[c].state.is_released() || from.is_closed(id) {
                    true => self.step("other release finished", finish),
                    false => self.fault("other release times out", finish),
                }
            }
            ReleaseStep::Done => {}
        }
        let in_flight = match releaser {
            ReleaseStep::AwaitCancel(id) => Some((c, id)),
            ReleaseStep::Cancel | ReleaseStep::AwaitCancelAck => None,
            _ => return,
        };
        self.fault("cancel times out", |world| {
            world.late_cancels.extend(in_flight);
            world.abort(c);
            goto(world, ReleaseStep::Done);
        });
        self.fault("release dropped and retried", |world| {
            world.late_cancels.extend(in_flight);
            goto(world, ReleaseStep::Begin);
        });
    }

    fn add_unlock_steps(&mut self, c: usize, r: usize, id: SessionId) {
        let finish = |world: &mut World, is_ok: bool| {
            if !is_ok {
                world.close(id);
            }
            world.clients[c].state.finish_release();
            world.put_back(id);
            world.clients[c].releasers[r] = ReleaseStep::Done;
        };
        if let Statement::UnlockResponded { is_ok } = self.from.sessions[id].statement {
            self.step("unlock response", |world| finish(world, is_ok));
        }
        match self.from.is_closed(id) {
            true => self.step("unlock fails", |world| finish(world, false)),
            false => self.fault("unlock times out or is dropped", |world| {
                world.close(id);
                world.clients[c].releasers[r] = ReleaseStep::Begin;
            }),
        }
    }

    /// Adds the steps in which the server executes `pg_cancel_backend`.
    fn add_cancel_steps(&mut self, id: SessionId, then: impl Fn(&mut World)) {
        let lock_error = Statement::LockResponded(LockResponse::Error);
        // A cancel can overtake a statement that is still in the network.
        let (failed, can_miss) = match self.from.sessions[id].statement {
            Statement::Waiting => (Some(lock_error), false),
            Statement::TryLockSent | Statement::LockSent | Statement::DrawingToken => {
                (Some(lock_error), true)
            }
            Statement::UnlockSent => (Some(Statement::UnlockResponded { is_ok: false }), true),
            _ => (None, true),
        };
        if can_miss {
            self.step("cancel misses", &then);
        }
        if let Some(failed) = failed {
            self.step("cancel hits", |world| {
                world.sessions[id].statement = failed;
                then(world);
            });
        }
    }
}

impl World {
    fn successors(&self) -> Vec<(&'static str, Self)> {
        let mut steps = Successors { from: self, next: Vec::new() };
        (0..self.sessions.len()).for_each(|id| steps.add_server_steps(id));
        for (c, client) in self.clients.iter().enumerate() {
            steps.add_acquirer_steps(c);
            (0..client.releasers.len()).for_each(|r| steps.add_releaser_steps(c, r));
        }
        for (index, (_, id)) in self.late_cancels.iter().enumerate() {
            steps.add_cancel_steps(*id, |world| _ = world.late_cancels.remove(index));
        }
        steps.next
    }

    fn is_closed(&self, id: SessionId) -> bool {
        self.sessions[id].is_closed_on_client
    }

    fn close(&mut self, id: SessionId) {
        let session = &mut self.sessions[id];
        (session.is_closed_on_client, session.is_pooled) = (true, false);
    }

    /// Ends a session on the server. A response that is already sent can still arrive.
    fn end_backend(&mut self, id: SessionId) {
        let session = &mut self.sessions[id];
        (session.is_closed_on_server, session.holds_lock) = (true, false);
        if !matches!(
            session.statement,
            Statement::LockResponded(_) | Statement::UnlockResponded { .. }
        ) {
            session.statement = Statement::None;
        }
    }

    fn send(&mut self, id: SessionId, statement: Statement) {
        if !self.sessions[id].is_closed_on_server {
            self.sessions[id].statement = statement;
        }
    }

    fn put_back(&mut self, id: SessionId) {
        self.sessions[id].is_pooled = !self.is_closed(id);
    }

    fn abort(&mut self, c: usize) {
        if let Some(id) = self.clients[c].state.abort() {
            let is_unlocking = self.clients[c].releasers.contains(&ReleaseStep::AwaitUnlock(id));
            assert!(!is_unlocking, "abort must not take a session that a release will reuse");
            self.close(id);
        }
    }

    fn request(&mut self, c: usize, waits: bool) {
        let pooled = self.sessions.iter().position(|session| session.is_pooled);
        let id = pooled.unwrap_or(self.sessions.len());
        if self.clients[c].state.begin_request(id, NOW).is_err() {
            // The task drops the unused session, which holds nothing.
            self.clients[c].acquirer = AcquireStep::Fail;
            return;
        }
        self.sessions.extend(pooled.is_none().then(Session::default));
        self.sessions[id].is_pooled = false;
        self.send(id, if waits { Statement::LockSent } else { Statement::TryLockSent });
        self.clients[c].acquirer = AcquireStep::AwaitResponse { waits, session: id };
    }

    fn handle_response(&mut self, c: usize, id: SessionId, waits: bool, response: LockResponse) {
        if self.sessions[id].statement == Statement::LockResponded(response) {
            self.sessions[id].statement = Statement::None;
        }
        self.clients[c].acquirer = match self.clients[c].state.on_response(response, NOW) {
            AcquireAction::Hold(_) => AcquireStep::Done,
            AcquireAction::Reuse(id) => {
                self.put_back(id);
                AcquireStep::EnterLocalQueue
            }
            AcquireAction::Discard(id) => {
                self.close(id);
                AcquireStep::Request { waits }
            }
            AcquireAction::Stop => AcquireStep::Fail,
        };
    }

    fn begin_release(&mut self, c: usize) -> ReleaseStep {
        let sessions = &self.sessions;
        match self.clients[c].state.begin_release(|id| sessions[*id].is_closed_on_client) {
            ReleaseAction::CancelWait => return ReleaseStep::Cancel,
            ReleaseAction::AwaitOther(id) => return ReleaseStep::AwaitOther(id),
            ReleaseAction::Unlock(id) => {
                assert!(!self.is_closed(id), "the release must report a closed session as lost");
                self.send(id, Statement::UnlockSent);
                return ReleaseStep::AwaitUnlock(id);
            }
            ReleaseAction::Close(id) => self.close(id),
            ReleaseAction::ReportLost | ReleaseAction::Nothing => {}
        }
        self.clients[c].state.finish_release();
        ReleaseStep::Done
    }

    /// Returns the first safety property that this world violates.
    fn violation(&self) -> Option<&'static str> {
        let mut holders = 0;
        for (c, Client { state, releasers, .. }) in self.clients.iter().enumerate() {
            let is_lost = state.is_lost(|id| self.is_closed(*id));
            let is_unlocking = releasers.iter().any(|it| matches!(it, ReleaseStep::AwaitUnlock(_)));
            if state.token().is_some() && !is_unlocking && !is_lost {
                let Some(session) = state.session().map(|id| &self.sessions[*id]) else {
                    return Some("a holder has no session");
                };
                if session.is_closed_on_client {
                    return Some("a lost lock is not reported");
                }
                // The documented exception: the holder has not noticed a disconnect yet.
                if !session.is_closed_on_server {
                    holders += 1;
                    if !session.holds_lock || holders > 1 {
                        return Some("mutual exclusion: a holder does not have the server's lock");
                    }
                }
            }
            let late = self.late_cancels.iter().filter(|it| it.0 == c).map(|it| it.1);
            let awaited = releasers.iter().filter_map(|releaser| match releaser {
                ReleaseStep::AwaitCancel(id) => Some(*id),
                _ => None,
            });
            if late.chain(awaited).any(|id| !self.is_closed(id) && state.session() != Some(&id)) {
                return Some("a cancel can hit the next user of a session");
            }
        }
        for (id, session) in self.sessions.iter().enumerate() {
            let users = self.clients.iter().filter(|it| it.state.session() == Some(&id)).count();
            if users + usize::from(session.is_pooled) > 1 {
                return Some("a session has two owners");
            }
            if session.is_pooled && (session.holds_lock || session.statement == Statement::Waiting)
            {
                return Some("leak: a pooled session holds the lock or waits for it");
            }
        }
        None
    }

    /// Returns whether all claims that have a releaser are released and have left nothing behind.
    fn is_clean(&self) -> bool {
        let (kept, released): (Vec<_>, Vec<_>) =
            self.clients.iter().partition(|client| client.releasers.is_empty());
        let is_finished = |client: &&Client| {
            client.state.is_released()
                && client.acquirer == AcquireStep::Done
                && client.releasers.iter().all(|releaser| *releaser == ReleaseStep::Done)
        };
        let is_accounted_for = |(id, session): (SessionId, &Session)| {
            let is_closed = session.is_closed_on_client && session.is_closed_on_server;
            is_closed || session.is_pooled || kept.iter().any(|it| it.state.session() == Some(&id))
        };
        released.iter().all(is_finished) && self.sessions.iter().enumerate().all(is_accounted_for)
    }
}

/// Visits every reachable world. Checks safety in each, and that each can reach a clean world
/// without a further fault. A failure shows the shortest sequence of steps.
fn explore(start: World) {
    let mut ids = HashMap::from([(start.clone(), 0)]);
    let mut worlds = vec![start];
    let mut parents = vec![(0, "start")];
    let mut predecessors = vec![Vec::new()];
    let mut clean = Vec::new();
    let trace = |parents: &[(usize, &'static str)], id: usize| {
        let path = std::iter::successors(Some(id), |id| (*id != 0).then(|| parents[*id].0));
        let mut steps: Vec<_> = path.map(|id| parents[id].1).collect();
        steps.reverse();
        steps.join(" > ")
    };
    let mut id = 0;
    while let Some(world) = worlds.get(id) {
        if let Some(violation) = world.violation() {
            panic!("{violation}\n{}\n{world:?}", trace(&parents, id));
        }
        clean.extend(world.is_clean().then_some(id));
        let faults_left = world.faults_left;
        for (step, next) in world.successors() {
            let is_fault = next.faults_left < faults_left;
            let next = *ids.entry(next).or_insert_with_key(|next| {
                worlds.push(next.clone());
                parents.push((id, step));
                predecessors.push(Vec::new());
                worlds.len() - 1
            });
            predecessors[next].extend((!is_fault).then_some(id));
        }
        id += 1;
    }
    let mut can_finish = vec![false; worlds.len()];
    while let Some(id) = clean.pop() {
        if !std::mem::replace(&mut can_finish[id], true) {
            clean.append(&mut predecessors[id]);
        }
    }
    if let Some(id) = can_finish.iter().position(|can_finish| !can_finish) {
        panic!("leak or deadlock\n{}\n{:?}", trace(&parents, id), worlds[id]);
    }
    println!("{} states", worlds.len());
}

/// Returns a client with `releasers` tasks, each of which can release the claim at any time.
fn client(waits: bool, releasers: usize) -> Client {
    let acquirer = AcquireStep::Request { waits };
    let releasers = vec![ReleaseStep::Begin; releasers];
    Client { state: ClaimState::new(NOW), acquirer, releasers }
}

fn world(clients: [Client; 2], faults: u8) -> World {
    World { clients, sessions: Vec::new(), late_cancels: Vec::new(), faults_left: faults }
}

/// Lets the second client take the lock before the exploration starts.
fn with_holder(mut world: World) -> World {
    world.request(1, true);
    world.sessions[0] = Session { holds_lock: true, ..Session::default() };
    world.handle_response(1, 0, true, LockResponse::Granted(token()));
    world
}

#[test]
fn two_claims_race_to_acquire_and_release() {
    explore(world([client(false, 1), client(true, 1)], 0));
}

#[test]
fn two_claims_race_with_one_fault() {
    explore(world([client(false, 1), client(true, 0)], 1));
}

#[test]
fn a_handover_races_with_two_releases_and_one_fault() {
    explore(with_holder(world([client(true, 2), client(true, 1)], 1)));
}

#[test]
fn a_waiter_can_leave_a_lock_that_is_never_released_despite_two_faults() {
    explore(with_holder(world([client(false, 1), client(true, 0)], 2)));
}
