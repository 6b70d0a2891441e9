//! Runs the commit protocol for one transaction, by executing the steps of the
//! [`two_phase`](althing_atomic_commit::two_phase) coordinator.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_atomic_commit::two_phase::{Coordinator, Message, Record};
use althing_atomic_commit::{Decision, Party as _, Step, Vote};
use althing_core::NodeId;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::oneshot;

use super::branch::{Part, Reply};
use super::id::TransactionId;
use super::log::Places;
use super::manager::Shared;
use super::tell;
use crate::{Error, ErrorKind};

/// Delay between attempts to read the decision of an unreachable last agent.
const PAUSE: Duration = Duration::from_millis(500);

/// Drives one transaction from the commit request to its end.
pub(super) struct Course {
    pub(super) id: TransactionId,
    /// The participants that have no request in flight.
    pub(super) parts: BTreeMap<NodeId, Box<dyn Part>>,
    /// The last agent. `None` if the decision log decides.
    pub(super) last: Option<NodeId>,
    /// Notifies the caller: immediately on commit, but only after cleanup on failure.
    pub(super) answer: Option<oneshot::Sender<Result<(), Error>>>,
    /// The first error that prevents the commit.
    pub(super) why: Option<Error>,
}

/// A participant and the result of its completed request.
struct Told {
    node: NodeId,
    part: Box<dyn Part>,
    answer: Option<Message>,
    error: Option<Error>,
    /// Whether the branch may still be prepared, so that a sweep must resolve it.
    is_left: bool,
}

/// The state of a transaction when its driver stops.
pub(super) struct Ended {
    /// Whether all branches are finished, so that no sweep is needed.
    pub(super) is_settled: bool,
    /// The error to report to the caller, unless success was already reported.
    pub(super) untold: Option<(oneshot::Sender<Result<(), Error>>, Error)>,
}

type Busy = FuturesUnordered<BoxFuture<'static, Told>>;

impl Course {
    /// Runs until every participant has applied the decision or has failed to respond.
    pub(super) async fn run(mut self, shared: &Shared) -> Ended {
        let mut coordinator = Coordinator::new(self.parts.keys().copied(), self.last);
        let mut busy = Busy::new();
        let mut is_left = false;
        let first = coordinator.begin();
        let mut written = self.follow(&mut coordinator, first, shared, &mut busy).await;
        while written.is_ok() {
            let Some(told) = busy.next().await else { break };
            self.parts.insert(told.node, told.part);
            self.why = self.why.or(told.error);
            is_left |= told.is_left;
            if let Some(answer) = told.answer {
                let step = coordinator.receive(told.node, answer);
                written = self.follow(&mut coordinator, step, shared, &mut busy).await;
            }
        }
        if let Err(error) = written {
            // The log may or may not hold the decision, so no branch may be finished yet.
            return Ended { is_settled: false, untold: self.answer.map(|answer| (answer, error)) };
        }
        for part in self.parts.values_mut() {
            part.leave().await;
        }
        let rolled_back = || Error::new(ErrorKind::Aborted, "the transaction was rolled back");
        let untold = self.answer.map(|answer| (answer, self.why.unwrap_or_else(rolled_back)));
        Ended { is_settled: !is_left && !coordinator.is_waiting(), untold }
    }

    /// Writes the step's log record, and then sends its messages to the participants.
    async fn follow(
        &mut self,
        coordinator: &mut Coordinator,
        step: Step<Coordinator>,
        shared: &Shared,
        busy: &mut Busy,
    ) -> Result<(), Error> {
        let mut is_refused = false;
        match step.state() {
            Some(Record::Commit(able)) => {
                tell(self.id, "all are prepared");
                match shared.log().commit(self.id, self.places(able)).await {
                    Ok(()) => tell(self.id, "the decision is written"),
                    Err(error) if error.kind() == ErrorKind::Aborted => {
                        is_refused = true;
                        self.why = Some(error);
                    }
                    Err(error) => return Err(error),
                }
            }
            Some(Record::End) => {
                tell(self.id, "all have committed");
                // A decision of the last agent is not in the log.
                if self.last.is_none() {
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
            shared.note_commit(self.id);
            if let Some(answer) = self.answer.take() {
                // The caller may have stopped waiting.
                let _ = answer.send(Ok(()));
            }
        }
        let decider = self.last.and_then(|last| self.parts.get(&last));
        let decider = decider.map(|part| part.resolver().name().to_owned());
        for (to, message) in messages {
            // A participant with a request in flight gets the decision after it responds.
            if let Some(part) = self.parts.remove(&to) {
                busy.push(Box::pin(act(to, part, message, decider.clone())));
            }
        }
        Ok(())
    }

    fn places<'a>(&self, able: impl IntoIterator<Item = &'a NodeId>) -> Places {
        let name = |node: &NodeId| {
            let name = self.parts.get(node)?.resolver().name().to_owned();
            Some((node.number(), name))
        };
        able.into_iter().filter_map(name).collect()
    }
}

/// Executes one coordinator message on a participant.
async fn act(
    node: NodeId,
    mut part: Box<dyn Part>,
    message: Message,
    decider: Option<String>,
) -> Told {
    let id = part.id().transaction;
    let (mut error, mut is_left) = (None, false);
    let answer = match message {
        Message::Prepare => {
            let vote = match part.prepare(decider).await {
                Reply::Done if part.only_reads() => Vote::ReadOnly,
                Reply::Done => Vote::Yes,
                Reply::Refused(refused) => {
                    error = Some(refused);
                    Vote::No
                }
                // The prepare may have succeeded. The transaction aborts, and a later sweep rolls
                // the branch back.
                Reply::Unknown(unknown) => {
                    (error, is_left) = (Some(unknown), true);
                    Vote::No
                }
            };
            tell(id, "a part has voted");
            Some(Message::Vote(vote))
        }
        Message::Delegate => {
            tell(id, "all others are prepared");
            let decision = match part.commit_last().await {
                Reply::Done => Decision::Commit,
                Reply::Refused(refused) => {
                    error = Some(refused);
                    Decision::Abort
                }
                Reply::Unknown(unknown) => {
                    error = Some(unknown);
                    ask_last(&*part).await
                }
            };
            tell(id, "the last agent has decided");
            Some(Message::Decide(decision))
        }
        Message::Decide(decision) => {
            let is_commit = decision == Decision::Commit;
            let is_done = part.finish(is_commit).await;
            is_left = !is_done;
            tell(id, if is_commit { "a part has committed" } else { "a part has rolled back" });
            is_done.then_some(Message::Done)
        }
        Message::Vote(_) | Message::Done | Message::Ask => None,
    };
    Told { node, part, answer, error, is_left }
}

/// Queries the last agent's decision until it responds. The other branches are blocked meanwhile.
async fn ask_last(part: &dyn Part) -> Decision {
    let resolver = part.resolver();
    loop {
        match resolver.ask_last(part.id().transaction).await {
            Ok(true) => return Decision::Commit,
            Ok(false) => return Decision::Abort,
            Err(refusal) => {
                let database = resolver.name();
                tracing::warn!(
                    database,
                    %refusal,
                    "cannot read the outcome from the deciding database; retrying"
                );
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}
