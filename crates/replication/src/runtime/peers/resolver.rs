//! Looks up the names of peers, and keeps the last answer for when the name server is slow or down.

use std::collections::HashMap;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

/// The wait for the first look-up of a name. Each silent name server costs 5 seconds.
const FIRST_LOOKUP_WAIT: Duration = Duration::from_secs(20);
/// The wait for a later look-up. Its answer serves the next call if it takes longer.
const LATER_LOOKUP_WAIT: Duration = Duration::from_millis(250);
/// The number of names that are kept, and so of look-ups that run.
const NAMES_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Resolver(Mutex<HashMap<String, watch::Sender<ResolvedName>>>);

#[derive(Debug, Default)]
struct ResolvedName {
    answer: Option<Result<Vec<SocketAddr>, String>>,
    is_asking: bool,
    /// The number of finished look-ups.
    count: usize,
}

impl Resolver {
    /// Returns the addresses of `HOST:PORT`. Each look-up starts with another one, because an
    /// address can take connections and lead to the wrong node.
    pub(super) async fn resolve(&self, address: &str) -> Result<Vec<SocketAddr>, String> {
        if let Ok(address) = address.parse() {
            return Ok(vec![address]);
        }

        let mut name = self.start_lookup(address)?;
        let wait =
            if name.borrow().answer.is_some() { LATER_LOOKUP_WAIT } else { FIRST_LOOKUP_WAIT };
        let _ = timeout(wait, name.wait_for(|name| !name.is_asking)).await;

        let name = name.borrow();
        let mut addresses = name.answer.clone().ok_or("no name server responds")??;
        let turn = (name.count - 1) % addresses.len().max(1);
        addresses.rotate_left(turn);
        Ok(addresses)
    }

    /// Starts a look-up unless one runs. A blocking task would keep its runtime from stopping.
    fn start_lookup(&self, address: &str) -> Result<watch::Receiver<ResolvedName>, String> {
        let mut names = self.0.lock();
        if names.len() >= NAMES_MAX {
            names.retain(|_, name| name.borrow().is_asking);
        }
        if names.len() >= NAMES_MAX {
            return Err("too many look-ups wait for the name server".to_owned());
        }

        let name = names.entry(address.to_owned()).or_default();
        if name.send_if_modified(|name| !std::mem::replace(&mut name.is_asking, true)) {
            let asked = name.clone();
            let address = address.to_owned();
            let look_up = move || {
                let answer = address.to_socket_addrs().map(Vec::from_iter);
                asked.send_modify(|name| name.record(answer));
            };
            if let Err(error) =
                std::thread::Builder::new().name("althing-dns".into()).spawn(look_up)
            {
                name.send_modify(|name| name.record(Err(error)));
            }
        }
        Ok(name.subscribe())
    }
}

impl ResolvedName {
    fn record(&mut self, answer: std::io::Result<Vec<SocketAddr>>) {
        if answer.is_ok() || !matches!(self.answer, Some(Ok(_))) {
            self.answer = Some(answer.map_err(|error| error.to_string()));
        }
        self.is_asking = false;
        self.count += 1;
    }
}
