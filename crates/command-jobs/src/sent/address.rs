//! Where a peer listens, and where the others reach it.

use std::net::SocketAddr;

use althing_client::Client;
use althing_share::share::Share;

/// The default is a free port on all addresses, or on loopback with a local engine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Address {
    pub listen: Option<SocketAddr>,
    pub advertise: Option<String>,
}

impl Address {
    /// Returns whether only one peer at a time can use it.
    pub fn has_fixed_port(&self) -> bool {
        *self != self.with_free_port()
    }

    pub(super) fn with_free_port(&self) -> Self {
        let host = |text: &String| {
            text.rsplit_once(':')
                .filter(|_| !text.ends_with(']'))
                .map_or(&**text, |parts| parts.0)
                .into()
        };
        let listen = self.listen.map(|address| SocketAddr::new(address.ip(), 0));
        Self { listen, advertise: self.advertise.as_ref().map(host) }
    }

    pub fn share(&self, client: &Client, name: &str) -> Share {
        let share = self.listen.into_iter().fold(Share::new(client, name), Share::listen);
        self.advertise.iter().fold(share, Share::advertise)
    }
}
