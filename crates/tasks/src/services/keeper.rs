//! The turns that a coordinator takes without a message, such as the first of a saga it accepts.
//!
//! Such a turn rewrites its record now and then, so that the sweep knows it to be alive. It becomes
//! a message once it has to wait.

use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::sync::Mutex;
use althing_spawn::JoinSetExt as _;
use althing_work::queue::Message;
use althing_work::work::{Slots, Worker};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::task::JoinSet;

use super::coordinator::CoordinatorState;
use super::http::HttpCaller;
use super::store::StoredRecord;
use super::turn::{self, Rest};

/// Has the way to a running coordinator. Its slots bound the channel.
#[derive(Default)]
pub(super) struct Keeper(Mutex<Option<(Slots, mpsc::UnboundedSender<KeptTurn>)>>);

/// A slot for one turn.
pub(super) struct Place(OwnedSemaphorePermit, mpsc::UnboundedSender<KeptTurn>);

struct KeptTurn {
    id: String,
    stored: StoredRecord,
    slot: OwnedSemaphorePermit,
}

impl CoordinatorState {
    /// Returns `None` unless this coordinator runs, and has slots to spare.
    pub(super) fn find_place(&self) -> Option<Place> {
        let (slots, sender) = self.keeper.0.lock().clone()?;
        Some(Place(slots.try_acquire_spare()?, sender))
    }

    /// Takes the new turn of a stored record here, or sends its message.
    pub(super) async fn start_turn(&self, id: &str, stored: StoredRecord) {
        match self.find_place() {
            Some(place) => place.take_turn(id, stored),
            None => self.post.try_send_turn(stored.record.turn_message(id)).await,
        }
    }
}

impl Place {
    pub(super) fn take_turn(self, id: &str, stored: StoredRecord) {
        // If the coordinator has just ended, the sweep finds the saga.
        let _ = self.1.send(KeptTurn { id: id.to_owned(), stored, slot: self.0 });
    }
}

/// Runs the kept turns. Returns once the worker drains, and they have ended.
pub(super) async fn run(shared: &Arc<CoordinatorState>, http: &Arc<HttpCaller>, worker: &Worker) {
    let (sender, mut receiver) = mpsc::unbounded_channel();
    *shared.keeper.0.lock() = Some((worker.slots().clone(), sender));
    let close = || *shared.keeper.0.lock() = None;
    let _closing = scopeguard::guard((), |()| close());

    let mut running = JoinSet::new();
    let take_all = async {
        while let Some(kept) = receiver.recv().await {
            running.spawn_boxed(take(shared.clone(), http.clone(), worker.clone(), kept));
            while running.try_join_next().is_some() {}
        }
    };
    let close_at_drain = async {
        worker.slots().draining().await;
        close();
    };
    tokio::join!(take_all, close_at_drain);
    while running.join_next().await.is_some() {}
}

async fn take(
    shared: Arc<CoordinatorState>,
    http: Arc<HttpCaller>,
    worker: Worker,
    kept: KeptTurn,
) {
    let KeptTurn { id, stored, slot } = kept;
    let message = stored.record.turn_message(&id);
    let turn = stored.record.turn.clone();

    let rest = tokio::select! {
        biased;
        rest = turn::take_kept_turn(&shared, &http, &id, turn.as_deref(), stored) => rest,
        () = worker.out_of_grace() => Ok(Rest::For(Duration::ZERO)),
    };
    drop(slot);

    let pause = turn::conclude(&shared, &id, rest).await.unwrap_or(Some(turn::ERROR_PAUSE));
    if let Some(pause) = pause {
        let delayed = message.map(|message| message.delay(pause.min(Message::DELAY_MAX)));
        shared.post.try_send_turn(delayed).await;
    }
}
