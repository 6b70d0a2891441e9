//! Runs the commit protocol for one transaction, by executing the steps of the
//! [`two_phase`](althing_atomic_commit::two_phase) coordinator.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_atomic_commit::two_phase::{Coordinator, Message, Record};
use althing_atomic_commit::{Decision, Party as _, Step, Vote};
use althing_client::logging;
use althing_core::NodeId;
use althing_engine_api::{Error, ErrorKind};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::oneshot;

use super::branch::{BranchResult, Participant};
use super::id::TransactionId;
use super::log::BranchDatabases;
use super::manager::ManagerState;
use super::trace_stage;

/// Delay between attempts to read the decision of an unreachable last agent.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Drives one transaction from the commit request to its end.
pub(super) struct CommitDriver {
    pub(super) id: TransactionId,
    /// The participants that have no request in flight.
    pub(super) participants: BTreeMap<NodeId, Box<dyn Participant>>,
    /// The last agent. `None` if the decision log decides.
    pub(super) last_agent: Option<NodeId>,
    /// Notifies the caller: immediately on commit, but only after cleanup on failure.
    pub(super) response: Option<oneshot::Sender<Result<(), Error>>>,
    /// The first error that prevents the commit.
    pub(super) first_error: Option<Error>,
}

/// A participant and the result of its completed request.
struct ParticipantResponse {
    node: NodeId,
    participant: Box<dyn Participant>,
    response: Option<Message>,
    error: Option<Error>,
    /// Whether the branch may still be prepared, so that a sweep must resolve it.
    needs_sweep: bool,
}

/// The state of a transaction when its driver stops.
pub(super) struct CommitResult {
    /// Whether all branches are finished, so that no sweep is needed.
    pub(super) is_complete: bool,
    /// The error to report to the caller, unless success was already reported.
    pub(super) unreported_error: Option<(oneshot::Sender<Result<(), Error>>, Error)>,
}

type InFlightRequests = FuturesUnordered<BoxFuture<'static, ParticipantResponse>>;

impl CommitDriver {
    /// Runs until every participant has applied the decision or has failed to respond.
    pub(super) async fn run(mut self, shared: &ManagerState) -> CommitResult {
        let mut coordinator = Coordinator::new(self.participants.keys().copied(), self.last_agent);
        let mut in_flight = InFlightRequests::new();
        let mut needs_sweep = false;
        let first = coordinator.begin();
        let mut written = self.execute_step(&mut coordinator, first, shared, &mut in_flight).await;

        while written.is_ok() {
            let Some(completion) = in_flight.next().await else { break };
            self.participants.insert(completion.node, completion.participant);
            self.first_error = self.first_error.or(completion.error);
            needs_sweep |= completion.needs_sweep;
            if let Some(response) = completion.response {
                let step = coordinator.receive(completion.node, response);
                written = self.execute_step(&mut coordinator, step, shared, &mut in_flight).await;
            }
        }

        if let Err(error) = written {
            // The log may or may not hold the decision, so no branch may be finished yet.
            return CommitResult {
                is_complete: false,
                unreported_error: self.response.map(|response| (response, error)),
            };
        }

        for participant in self.participants.values_mut() {
            participant.rollback_if_open_and_release().await;
        }

        let rolled_back = || Error::new(ErrorKind::Aborted, "the transaction was rolled back");
        let unreported_error =
            self.response.map(|response| (response, self.first_error.unwrap_or_else(rolled_back)));
        CommitResult { is_complete: !needs_sweep && !coordinator.is_waiting(), unreported_error }
    }

    /// Writes the step's log record, and then sends its messages to the participants.
    async fn execute_step(
        &mut self,
        coordinator: &mut Coordinator,
        step: Step<Coordinator>,
        shared: &ManagerState,
        in_flight: &mut InFlightRequests,
    ) -> Result<(), Error> {
        let mut is_refused = false;
        match step.state() {
            Some(Record::Commit(prepared)) => {
                trace_stage(self.id, "all are prepared");
                match shared.log().commit(self.id, self.branch_databases(prepared)).await {
                    Ok(()) => trace_stage(self.id, "the decision is written"),
                    Err(error) if error.kind() == ErrorKind::Aborted => {
                        is_refused = true;
                        self.first_error = Some(error);
                    }
                    Err(error) => return Err(error),
                }
            }
            Some(Record::End) => {
                trace_stage(self.id, "all have committed");
                // A decision of the last agent is not in the log.
                if self.last_agent.is_none() {
                    shared.log().end(self.id);
                }
            }
            _ => {}
        }

        let mut messages = step.written();
        if is_refused {
            // The record was certainly not written, so recover as after a crash: abort.
            *coordinator = coordinator.restart(None);
            let ask = |(node, _)| coordinator.receive(node, Message::Ask).written();
            messages = messages.into_iter().flat_map(ask).collect();
        }

        if coordinator.decision() == Some(Decision::Commit) {
            shared.mark_committed(self.id);
            if let Some(response) = self.response.take() {
                // The caller may have stopped waiting.
                let _ = response.send(Ok(()));
            }
        }

        let decider = self.last_agent.and_then(|last_agent| self.participants.get(&last_agent));
        let decider = decider.map(|participant| participant.resolver().name().to_owned());
        for (to, message) in messages {
            // A participant with a request in flight gets the decision after it responds.
            if let Some(participant) = self.participants.remove(&to) {
                in_flight.push(Box::pin(execute_message(
                    to,
                    participant,
                    message,
                    decider.clone(),
                )));
            }
        }
        Ok(())
    }

    fn branch_databases<'a>(
        &self,
        prepared: impl IntoIterator<Item = &'a NodeId>,
    ) -> BranchDatabases {
        let name = |node: &NodeId| {
            let name = self.participants.get(node)?.resolver().name().to_owned();
            Some((node.number(), name))
        };
        prepared.into_iter().filter_map(name).collect()
    }
}

/// Executes one coordinator message on a participant.
async fn execute_message(
    node: NodeId,
    mut participant: Box<dyn Participant>,
    message: Message,
    decider: Option<String>,
) -> ParticipantResponse {
    let id = participant.id().transaction;
    let mut error = None;
    let mut needs_sweep = false;

    let response = match message {
        Message::Prepare => {
            let vote = match participant.prepare(decider).await {
                BranchResult::Done if participant.is_read_only() => Vote::ReadOnly,
                BranchResult::Done => Vote::Yes,
                BranchResult::Refused(refused) => {
                    error = Some(refused);
                    Vote::No
                }
                // The prepare may have succeeded. The transaction aborts, and a later sweep rolls
                // the branch back.
                BranchResult::Unknown(unknown) => {
                    (error, needs_sweep) = (Some(unknown), true);
                    Vote::No
                }
            };
            trace_stage(id, "a part has voted");
            Some(Message::Vote(vote))
        }
        Message::Delegate => {
            trace_stage(id, "all others are prepared");
            let decision = match participant.commit_as_last_agent().await {
                BranchResult::Done => Decision::Commit,
                BranchResult::Refused(refused) => {
                    error = Some(refused);
                    Decision::Abort
                }
                BranchResult::Unknown(unknown) => {
                    error = Some(unknown);
                    poll_last_agent_decision(&*participant).await
                }
            };
            trace_stage(id, "the last agent has decided");
            Some(Message::Decide(decision))
        }
        Message::Decide(decision) => {
            let is_commit = decision == Decision::Commit;
            let is_done = participant.finish_prepared(is_commit).await;
            needs_sweep = !is_done;
            trace_stage(
                id,
                if is_commit { "a part has committed" } else { "a part has rolled back" },
            );
            is_done.then_some(Message::Done)
        }
        Message::Vote(_) | Message::Done | Message::Ask => None,
    };
    ParticipantResponse { node, participant, response, error, needs_sweep }
}

/// Queries the last agent's decision until it responds. The other branches are blocked meanwhile.
async fn poll_last_agent_decision(participant: &dyn Participant) -> Decision {
    let resolver = participant.resolver();
    loop {
        match resolver.fence_and_check_last_agent(participant.id().transaction).await {
            Ok(true) => return Decision::Commit,
            Ok(false) => return Decision::Abort,
            Err(error) => {
                let database = resolver.name();
                logging::warn!(
                    database,
                    %error,
                    "cannot read the outcome from the deciding database; retrying"
                );
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}
