//! Publishes what this worker does, and passes on requests to drain.

use std::convert::Infallible;
use std::time::Duration;

use althing::jobs::roster::GROUP;
pub(crate) use althing::jobs::roster::{Engagement, Entry, list};
use althing::kv::Write;
use althing::{Althing, Error, Token};
use tokio::time::sleep;

use super::Machine;

/// The interval at which a worker publishes its changes and looks for a request to drain.
const INTERVAL: Duration = Duration::from_secs(1);
/// The time before a worker first joins, which spares a short run the requests.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
/// How long a dead worker stays in the list.
const LEASE: Duration = Duration::from_secs(15);
/// How long a request to drain waits for its worker.
const REQUEST_TTL: Duration = Duration::from_secs(600);

/// Keeps `machine` in the list. Its tasks do not depend on that, so errors only pause it.
pub(crate) async fn publish(althing: &Althing, machine: &Machine) -> Infallible {
    sleep(FIRST_PAUSE).await;
    loop {
        let Err(error) = stay_listed(althing, machine).await;
        tracing::debug!(%error, "cannot update the list of workers");
        sleep(INTERVAL).await;
    }
}

async fn stay_listed(althing: &Althing, machine: &Machine) -> Result<Infallible, Error> {
    let encode = |entry: &Entry| serde_json::to_vec(entry).expect("an entry has no map");
    let mut published = machine.entry();
    let membership = althing.group(GROUP).join(encode(&published)).lease(LEASE).await?;
    loop {
        sleep(INTERVAL).await;
        membership.check()?;
        if althing.kv().get(&request_key(membership.token())).await?.is_some() {
            machine.slots.drain();
        }
        let entry = machine.entry();
        if entry != published {
            membership.set_payload(encode(&entry)).await?;
            published = entry;
        }
    }
}

/// Asks a worker to stop after its running tasks.
pub(crate) async fn drain(althing: &Althing, worker: Token) -> Result<(), Error> {
    althing.kv().write(Write::put(request_key(worker), "").ttl(REQUEST_TTL)).await.map(drop)
}

fn request_key(worker: Token) -> String {
    format!("althing/job-drains/{worker}")
}
