//! What a watch stream must react to, apart from its requests and events.

use futures_util::stream::{self, BoxStream, SelectAll};
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::client::Api;

#[derive(Clone, Copy)]
pub(super) enum Reminder {
    /// The client has left.
    Closed,
    Stopping,
    Progress,
    WitnessCheck,
}

pub(super) fn reminders<T: Send + 'static>(
    api: Api,
    responses: mpsc::Sender<T>,
) -> SelectAll<BoxStream<'static, Reminder>> {
    let Api { handle, limits, .. } = api;
    let closed = async move { responses.closed().await };
    let stopping = async move { handle.stopping().await };
    let every =
        |period, reminder| stream::repeat(reminder).then(move |it| sleep(period).map(move |()| it));
    stream::select_all([
        stream::once(closed).map(|()| Reminder::Closed).boxed(),
        stream::once(stopping).map(|()| Reminder::Stopping).boxed(),
        every(limits.watch_progress_interval, Reminder::Progress).boxed(),
        every(limits.leader_check_interval, Reminder::WitnessCheck).boxed(),
    ])
}
