//! What the coordinators of one engine tell each other, as their payloads in the election.

use althing_engine_api::Error;
use althing_engine_api::engine::Kind;
use althing_macros::compile_once;
use serde::{Deserialize, Serialize};

use super::Coordinator;
use super::store::OPEN_PREFIX;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Payload {
    /// The address of its API, if that admits anybody from other machines.
    pub(super) open_api: Option<String>,
}

impl Payload {
    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a payload has a form in JSON")
    }
}

impl Coordinator {
    /// Tells the health report that this coordinator's API admits anybody. It must not run yet.
    #[doc(hidden)]
    pub fn declare_open_api(&self, address: String) {
        self.0.payload.lock().open_api = Some(address);
    }

    /// Returns what the running coordinators have [declared](Self::declare_open_api).
    #[doc(hidden)]
    #[compile_once]
    pub async fn open_apis(&self) -> Result<Vec<String>, Error> {
        let peers = self.0.client.list_members(Kind::Election, OPEN_PREFIX).await?;
        let open_api = |payload| serde_json::from_slice::<Payload>(payload).ok()?.open_api;
        Ok(peers.iter().filter_map(|peer| open_api(&peer.payload)).collect())
    }
}
