//! Decides how many connections a pool uses at once.
//!
//! Requests take turns on one connection, because a server carries far more requests than sessions.
//! The pool widens while they wait for each other, and narrows when its connections stand idle.

use std::mem::take;
use std::time::Duration;

use althing_engine_api::sync::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

/// The time over which waits and requests are added up.
pub(super) const WINDOW: Duration = Duration::from_secs(2);
/// The longest wait of one request, and of all in one window, before the pool widens.
const PATIENCE: Duration = Duration::from_millis(50);
/// The longest wait of one request for a crowded server. A lease of a second outlasts it.
const PATIENCE_IN_CROWD: Duration = Duration::from_millis(250);
/// A further connection stays while the requests would fill one in this many parts of its time.
const RESERVE: u32 = 4;

#[derive(Debug)]
pub(super) struct Width {
    turns: Semaphore,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    width: usize,
    in_use: usize,
    /// Whether the server has few connections left for other clients.
    is_crowded: bool,
    waited: Duration,
    waited_since: Instant,
    /// The time that the connections were in use since the last [`Width::narrow`].
    used: Duration,
}

/// The right to use one connection, until it is dropped.
#[derive(Debug)]
pub(super) struct Turn<'a> {
    width: &'a Width,
    start: Instant,
}

impl Width {
    pub(super) fn new() -> Self {
        let state = State {
            width: 1,
            in_use: 0,
            is_crowded: false,
            waited: Duration::ZERO,
            waited_since: Instant::now(),
            used: Duration::ZERO,
        };
        Self { turns: Semaphore::new(1), state: Mutex::new(state) }
    }

    /// Waits for a turn. A blocked request thus holds up the others only briefly.
    pub(super) async fn take_turn(&self) -> Turn<'_> {
        match self.turns.try_acquire() {
            Ok(permit) => permit.forget(),
            Err(_) => self.wait_or_widen().await,
        }
        self.state.lock().in_use += 1;
        Turn { width: self, start: Instant::now() }
    }

    pub(super) fn in_use(&self) -> usize {
        self.state.lock().in_use
    }

    pub(super) fn is_single(&self) -> bool {
        self.state.lock().width == 1
    }

    pub(super) fn set_crowded(&self, is_crowded: bool) {
        self.state.lock().is_crowded = is_crowded;
    }

    /// Gives up the width that the last [`WINDOW`] has not needed. Returns how many idle
    /// connections can still be used.
    pub(super) fn narrow(&self) -> usize {
        let mut state = self.state.lock();
        let reserve = if state.is_crowded { 1 } else { RESERVE };
        let needed = 1 + (take(&mut state.used) * reserve).div_duration_f64(WINDOW) as usize;

        state.width -= self.turns.forget_permits(state.width.saturating_sub(needed));
        state.width.saturating_sub(state.in_use)
    }

    async fn wait_or_widen(&self) {
        let start = Instant::now();
        let patience = if self.state.lock().is_crowded { PATIENCE_IN_CROWD } else { PATIENCE };
        let Ok(Ok(permit)) = timeout(patience, self.turns.acquire()).await else {
            self.state.lock().width += 1;
            return;
        };
        permit.forget();

        let mut state = self.state.lock();
        if state.waited_since.elapsed() > WINDOW {
            (state.waited, state.waited_since) = (Duration::ZERO, start);
        }
        state.waited += start.elapsed();
        if state.waited > PATIENCE && !state.is_crowded {
            (state.width, state.waited) = (state.width + 1, Duration::ZERO);
            self.turns.add_permits(1);
        }
    }
}

impl Turn<'_> {
    /// Ends a turn for which the server has no connection.
    pub(super) fn give_up(self) {
        let mut state = self.width.state.lock();
        state.is_crowded = true;
        if state.width > 1 {
            (state.width, state.in_use) = (state.width - 1, state.in_use - 1);
            std::mem::forget(self);
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut state = self.width.state.lock();
        state.in_use -= 1;
        state.used += self.start.elapsed();
        self.width.turns.add_permits(1);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    const REQUEST: Duration = Duration::from_millis(2);

    /// Runs `callers` side by side for one window, and returns the most connections in use.
    async fn load(width: &Width, callers: usize, pause: Duration) -> usize {
        let end = Instant::now() + WINDOW;
        let caller = async || {
            let mut most = 0;
            while Instant::now() < end {
                let turn = width.take_turn().await;
                most = most.max(width.in_use());
                sleep(REQUEST).await;
                drop(turn);
                sleep(pause).await;
            }
            most
        };
        join_all((0..callers).map(|_| caller())).await.into_iter().max().expect("a caller")
    }

    #[tokio::test(start_paused = true)]
    async fn only_busy_callers_get_further_connections() {
        let width = Width::new();
        assert_eq!(load(&width, 3, WINDOW / 2).await, 1);
        assert_eq!(load(&width, 3, Duration::ZERO).await, 3);
        assert!(width.narrow() >= 3);

        load(&width, 3, WINDOW / 2).await;
        assert_eq!(width.narrow(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn in_a_crowd_only_a_blocked_request_widens_the_pool() {
        let width = Width::new();
        width.set_crowded(true);
        assert_eq!(load(&width, 3, Duration::ZERO).await, 1);

        let _blocked = width.take_turn().await;
        let next = timeout(2 * PATIENCE_IN_CROWD, width.take_turn()).await.expect("it passes");
        next.give_up();
        assert_eq!((width.is_single(), width.in_use()), (true, 1));
    }
}
