//! Reads the keys of gossip from the environment or a file.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::Duration;

use althing::Gossip;
use althing::gossip::Keys;
use clap::Args;

use crate::failure::Failure;
use crate::input;
use crate::output::{remark, warn};

const VARIABLE: &str = "ALTHING_GOSSIP_KEY";
const READ_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Args, Debug)]
pub(crate) struct KeyArguments {
    /// File of keys, in place of ALTHING_GOSSIP_KEY; the first encrypts, and a node follows changes
    #[arg(long, value_name = "FILE", env = "ALTHING_GOSSIP_KEY_FILE")]
    key_file: Option<PathBuf>,
}

impl KeyArguments {
    pub(super) fn read(&self) -> Result<Option<Keys>, Failure> {
        match (&self.key_file, input::non_blank_env_variable(VARIABLE)) {
            (Some(_), Some(_)) => {
                Err(Failure::usage(format!("{VARIABLE} and a key file are both given"))
                    .hint("remove one of them"))
            }
            (Some(path), None) => parse(&read(path)?, "the key file").map(Some),
            (None, text) => text.map(|text| parse(&text, VARIABLE)).transpose(),
        }
    }

    pub(super) const fn has_file(&self) -> bool {
        self.key_file.is_some()
    }

    /// Gives the node the keys of the file whenever it changes. A bad file changes nothing.
    pub(super) async fn follow(&self, node: &Gossip) -> Infallible {
        // A pipe can be read only once.
        let Some(path) = self.key_file.as_ref().filter(|it| it.is_file()) else {
            std::future::pending().await
        };
        let mut before = None;
        loop {
            let text = read(path);
            if before.as_ref() != Some(&text) {
                match text.clone().and_then(|text| parse(&text, "the key file")) {
                    Ok(keys) => {
                        node.set_keys(keys);
                        remark("the keys of the file are in use");
                    }
                    Err(Failure { message, cause, .. }) => {
                        warn(&format!("the keys stay: {message}: {}", cause.unwrap_or_default()));
                    }
                }
                before = Some(text);
            }
            tokio::time::sleep(READ_INTERVAL).await;
        }
    }
}

/// The error leaves out the path, which can be a key that was meant for the variable.
fn read(path: &Path) -> Result<String, Failure> {
    input::read_file(path).map_err(|error| Failure::usage("cannot read the key file").cause(error))
}

fn parse(text: &str, source: &str) -> Result<Keys, Failure> {
    Keys::parse(text).map_err(|error| Failure {
        message: format!("{source} is invalid"),
        ..Failure::from(error.clone()).cause(error.message())
    })
}
