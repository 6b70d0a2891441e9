//! How a transaction is brought to its end: the coordinator of
//! [`two_phase`](althing_atomic_commit::two_phase) says what to do next, and here it is done.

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

/// The pause between two questions to a last agent that does not answer.
const PAUSE: Duration = Duration::from_millis(500);

/// A transaction whose work is done.
pub(super) struct Course {
    pub(super) id: TransactionId,
    /// Those that are not busy.
    pub(super) parts: BTreeMap<NodeId, Box<dyn Part>>,
    /// Who decides, where the log does not.
    pub(super) last: Option<NodeId>,
    /// Told as soon as it is committed, and otherwise when nothing is left of it.
    pub(super) answer: Option<oneshot::Sender<Result<(), Error>>>,
    /// The first reason why it cannot be committed.
    pub(super) why: Option<Error>,
}

/// A part that has done what it was asked, or failed to.
struct Told {
    node: NodeId,
    part: Box<dyn Part>,
    answer: Option<Message>,
    error: Option<Error>,
    /// Something may be prepared there that has to be resolved over another connection.
    is_left: bool,
}

/// What became of a transaction when nobody here can do more for it.
pub(super) struct Ended {
    /// Nothing is left to do anywhere.
    pub(super) is_settled: bool,
    /// Who has not been told yet, and what.
    pub(super) untold: Option<(oneshot::Sender<Result<(), Error>>, Error)>,
}

type Busy = FuturesUnordered<BoxFuture<'static, Told>>;

impl Course {
    /// Goes on until everybody has done what was decided or does not answer.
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
            // Nobody may do anything before it is known what stands in the log.
            return Ended { is_settled: false, untold: self.answer.map(|answer| (answer, error)) };
        }
        for part in self.parts.values_mut() {
            part.leave().await;
        }
        let rolled_back = || Error::new(ErrorKind::Aborted, "the transaction was rolled back");
        let untold = self.answer.map(|answer| (answer, self.why.unwrap_or_else(rolled_back)));
        Ended { is_settled: !is_left && !coordinator.is_waiting(), untold }
    }

    /// Writes what has to be written, and then lets the parts do what follows.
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
                // Where a last agent has decided, the log knows nothing of it.
                if self.last.is_none() {
                    shared.log().end(self.id);
                }
            }
            _ => {}
        }
        let mut messages = step.written();
        if is_refused {
            // It is certain that nothing was written, so it is as after a crash.
            *coordinator = coordinator.restart(None);
            let ask = |(node, _)| coordinator.receive(node, Message::Ask).written();
            messages = messages.into_iter().flat_map(ask).collect();
        }
        if coordinator.decision() == Some(Decision::Commit) {
            shared.note_commit(self.id);
            if let Some(answer) = self.answer.take() {
                // Whoever asked may have gone.
                let _ = answer.send(Ok(()));
            }
        }
        let decider = self.last.and_then(|last| self.parts.get(&last));
        let decider = decider.map(|part| part.resolver().name().to_owned());
        for (to, message) in messages {
            // Whoever is busy has not answered yet, and is told when it does.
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

/// Lets a part do what the coordinator says.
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
                // Its yes may have got lost. Without it nothing is committed, and what is prepared
                // there is found by the next sweep, or by the one after it.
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

/// Finds out whether the last agent has committed, however long that takes: until then nobody can
/// do anything.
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
