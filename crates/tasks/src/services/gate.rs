//! Shares the calls of one coordinator among the services, so that one that hangs blocks no other.
//!
//! An endpoint is a host with one path. It gets a further call while enough are left for others: a
//! quarter of all if it is alone, and the next endpoint a part of the rest.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::clock;
use althing_engine_api::sync::Mutex;
use reqwest::Url;
use tokio::sync::Notify;
use tokio::time::timeout;

/// A call waits for a busy endpoint only if that has taken or answered one within this time.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// How often such a call looks for room that other endpoints have made.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);
/// After this many calls in a row without a response, an endpoint is down, and is only probed.
const DOWN_AFTER_CALLS: u32 = 32;
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Above this number of known endpoints, the idle ones are forgotten.
const KNOWN_ENDPOINTS_MAX: usize = 4096;

pub(super) struct Gate {
    slots: usize,
    loads: Mutex<Loads>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Endpoint {
    host: String,
    path: String,
}

/// Whether a call has a limit of attempts. Such a saga ends by its failures, so it is not kept
/// from an endpoint that is down.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Patience {
    Limited,
    Endless,
}

/// The room for one call.
pub(super) struct Pass<'a> {
    gate: &'a Gate,
    endpoint: Endpoint,
}

#[derive(Default)]
struct Loads {
    running: usize,
    hosts: BTreeMap<String, Load>,
    endpoints: BTreeMap<Endpoint, Load>,
}

/// The times are those of [`clock::now`].
#[derive(Default)]
struct Load {
    running: usize,
    /// When it last responded, or was idle.
    responsive_at: Duration,
    called_at: Duration,
    /// The calls since its last response that have ended without one.
    silent_calls: u32,
    freed: Arc<Notify>,
}

enum Room {
    Free,
    Soon(Arc<Notify>),
    None,
}

impl Endpoint {
    /// A segment with digits mostly names one order, unless it is a version such as `v2`.
    pub(super) fn of(url: &Url) -> Self {
        let is_id = |segment: &str| {
            let is_version = segment.len() <= 3 && segment.starts_with('v');
            !is_version && segment.contains(|letter: char| letter.is_ascii_digit())
        };
        let segments =
            url.path().split('/').map(|segment| if is_id(segment) { "*" } else { segment });
        let host = url.authority().rsplit('@').next().unwrap_or_default();
        Self { host: host.to_owned(), path: Vec::from_iter(segments).join("/") }
    }
}

impl Gate {
    pub(super) fn new(slots: u32) -> Self {
        Self { slots: slots as usize, loads: Mutex::default() }
    }

    /// Returns `None` if the endpoint is silent, and has its share of calls.
    pub(super) async fn admit(&self, endpoint: Endpoint, patience: Patience) -> Option<Pass<'_>> {
        let has_room =
            self.wait_for_room(&endpoint, patience, |loads| loads.start(&endpoint)).await;
        has_room.then(|| Pass { gate: self, endpoint })
    }

    /// Returns whether it would admit a call.
    pub(super) async fn has_room(&self, endpoint: &Endpoint, patience: Patience) -> bool {
        self.wait_for_room(endpoint, patience, |_| ()).await
    }

    async fn wait_for_room(
        &self,
        endpoint: &Endpoint,
        patience: Patience,
        take: impl Fn(&mut Loads),
    ) -> bool {
        loop {
            let freed = {
                let mut loads = self.loads.lock();
                match loads.room(endpoint, patience, self.slots) {
                    Room::Free => {
                        take(&mut loads);
                        return true;
                    }
                    Room::Soon(freed) => freed,
                    Room::None => return false,
                }
            };
            let _ = timeout(RECHECK_INTERVAL, freed.notified()).await;
        }
    }
}

impl Pass<'_> {
    pub(super) fn end(self, has_response: bool) {
        for load in self.gate.loads.lock().both(&self.endpoint) {
            if has_response {
                load.responsive_at = clock::now();
                load.silent_calls = 0;
            } else {
                load.silent_calls = load.silent_calls.saturating_add(1);
            }
        }
    }
}

impl Drop for Pass<'_> {
    fn drop(&mut self) {
        let mut loads = self.gate.loads.lock();
        loads.running -= 1;
        for load in loads.both(&self.endpoint) {
            load.running -= 1;
            load.freed.notify_one();
        }
    }
}

impl Loads {
    fn room(&mut self, endpoint: &Endpoint, patience: Patience, slots: usize) -> Room {
        if self.endpoints.len() > KNOWN_ENDPOINTS_MAX + self.running {
            self.hosts.retain(|_, load| load.running > 0);
            self.endpoints.retain(|_, load| load.running > 0);
        }
        let free = slots.saturating_sub(self.running);
        let [host, own] = self.both(endpoint);

        let is_down = own.silent_calls >= DOWN_AFTER_CALLS && patience == Patience::Endless;
        if is_down && clock::since(own.called_at) < PROBE_INTERVAL {
            return Room::None;
        }
        if 2 * own.running + host.running < free {
            return Room::Free;
        }

        let busy = if own.running > 0 { own } else { host };
        let is_responsive = busy.running > 0 && clock::since(busy.responsive_at) < SILENCE_MAX;
        if is_responsive { Room::Soon(busy.freed.clone()) } else { Room::None }
    }

    fn start(&mut self, endpoint: &Endpoint) {
        self.running += 1;
        for load in self.both(endpoint) {
            load.called_at = clock::now();
            if load.running == 0 {
                load.responsive_at = load.called_at;
            }
            load.running += 1;
        }
    }

    /// Returns the loads of the host and of the endpoint.
    fn both(&mut self, endpoint: &Endpoint) -> [&mut Load; 2] {
        let host = self.hosts.entry(endpoint.host.clone()).or_default();
        [host, self.endpoints.entry(endpoint.clone()).or_default()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint(url: &str) -> Endpoint {
        Endpoint::of(&url.parse().expect("a URL"))
    }

    /// Takes passes until the gate refuses one.
    async fn fill(gate: &Gate, url: impl Fn(usize) -> String) -> Vec<Pass<'_>> {
        let mut passes = Vec::new();
        while let Some(pass) = gate.admit(endpoint(&url(passes.len())), Patience::Endless).await {
            passes.push(pass);
        }
        passes
    }

    #[tokio::test(start_paused = true)]
    async fn hung_endpoints_leave_room_for_other_paths_and_hosts() {
        clock::follow_paused_time();
        let gate = Gate::new(768);
        let first = fill(&gate, |order| format!("http://gateway/v1/orders/{order}/charge")).await;
        let second = fill(&gate, |_| "http://gateway/v1/refund".to_owned()).await;
        let other = fill(&gate, |_| "http://mail/send".to_owned()).await;
        assert_eq!([first.len(), second.len(), other.len()], [192, 96, 120]);

        assert!(
            gate.has_room(&endpoint("http://gateway/v1/orders/7/ship"), Patience::Endless).await
        );
    }

    #[tokio::test(start_paused = true)]
    async fn an_endpoint_that_is_down_gets_one_probe_a_second_until_it_responds() {
        clock::follow_paused_time();
        let gate = Gate::new(768);
        let url = |_| "http://bank/charge".to_owned();
        fill(&gate, url).await.into_iter().for_each(|pass| pass.end(false));

        let mut probes = fill(&gate, url).await;
        assert_eq!(probes.len(), 1);
        assert!(gate.has_room(&endpoint(&url(0)), Patience::Limited).await);

        probes.remove(0).end(true);
        assert_eq!(fill(&gate, url).await.len(), 192);
    }
}
