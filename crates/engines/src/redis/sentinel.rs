//! Finds the primary through Redis Sentinel.
//!
//! A primary that is cut off from its sentinels keeps accepting writes after they have replaced it,
//! and its connections stay open. The client therefore relies on an address for one second only.
//! It believes only a sentinel that reaches a majority of the others, because a sentinel that is
//! cut off with the old primary keeps naming it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use althing_engine_api::{EngineUrl, Error, ErrorKind, Host};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::access::{Access, PORT, input_error};
use super::failure::{self, SENTINEL_HINT};
use super::node::{Node, REQUEST_TIMEOUT};

const SENTINEL_PORT: u16 = 26379;
/// How long the client relies on a sentinel's answer.
const ANSWER_LIFETIME: Duration = Duration::from_secs(1);
/// Maximum wait for one sentinel, before the next is asked.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The sentinels of one service.
pub(super) struct Sentinels {
    service: String,
    access: Access,
    state: Mutex<State>,
    /// Whether a request to the primary has failed since the last answer.
    is_doubted: AtomicBool,
}

struct State {
    /// The first is asked until it fails, so that two opinions do not alternate in a failover.
    sentinels: Vec<Arc<Node>>,
    /// The primary, and the time at which the client last asked for it.
    primary: Option<(Arc<Node>, Instant)>,
}

impl Sentinels {
    /// Parses `HOST,HOST/SERVICE/DATABASE`. Does not connect.
    pub(super) fn new(url: &mut EngineUrl, access: Access) -> Result<Self, Error> {
        let to_sentinels = access.for_sentinels(url)?;
        let path = url.path().trim_matches('/');
        let (service, database) = path.split_once('/').unwrap_or((path, ""));
        if url.hosts().is_empty() || service.is_empty() {
            let message = "the URL needs the sentinels and the name of the service";
            return Err(input_error(message).with_hint(SENTINEL_HINT));
        }
        let sentinels = url.hosts().iter().map(|host| to_sentinels.node(host, SENTINEL_PORT));
        let state = State { sentinels: sentinels.collect::<Result<_, _>>()?, primary: None };
        Ok(Self {
            service: service.to_owned(),
            access: access.with_database(database)?,
            state: Mutex::new(state),
            is_doubted: AtomicBool::new(false),
        })
    }

    /// Returns the primary that a sentinel has named recently.
    pub(super) async fn primary(&self) -> Result<Arc<Node>, Error> {
        timeout(REQUEST_TIMEOUT, self.find_primary()).await.map_err(|_| {
            let message = format!("no sentinel of `{}` responds", self.service);
            Error::new(ErrorKind::Unreachable, message).with_hint("check the hosts and the ports")
        })?
    }

    /// Makes the next request ask a sentinel.
    pub(super) fn doubt(&self) {
        self.is_doubted.store(true, Ordering::Relaxed);
    }

    async fn find_primary(&self) -> Result<Arc<Node>, Error> {
        let mut state = self.state.lock().await;
        if let Some((primary, asked_at)) = &state.primary
            && asked_at.elapsed() < ANSWER_LIFETIME
            && !self.is_doubted.swap(false, Ordering::Relaxed)
        {
            return Ok(primary.clone());
        }
        let mut errors = Vec::new();
        for _ in 0..state.sentinels.len() {
            let asked_at = Instant::now();
            match self.ask(&state.sentinels[0]).await {
                Ok(host) => {
                    let primary = match &state.primary {
                        Some((known, _)) if known.address() == host.with_port(PORT) => {
                            known.clone()
                        }
                        _ => self.access.node(&host, PORT)?,
                    };
                    state.primary = Some((primary.clone(), asked_at));
                    return Ok(primary);
                }
                Err(error) => errors.push(error),
            }
            state.sentinels.rotate_left(1);
        }
        // A wrong URL explains most at first. Later, one wrong sentinel must not end all waits.
        let is_new = state.primary.is_none();
        let error = errors.into_iter().min_by_key(|error| error.is_transient() == is_new);
        Err(error.expect("the URL has a sentinel"))
    }

    async fn ask(&self, sentinel: &Node) -> Result<Host, Error> {
        let command = |name| redis::cmd("SENTINEL").arg(name).arg(&self.service).take();
        let ask = async {
            sentinel.query::<()>(&command("CKQUORUM")).await?;
            sentinel.query::<(String, u16)>(&command("GET-MASTER-ADDR-BY-NAME")).await
        };
        let answer = timeout(ANSWER_TIMEOUT, ask).await;
        match answer.inspect_err(|_| sentinel.reconnect()) {
            Ok(Ok((name, port))) => Ok(Host { name, port: Some(port) }),
            Ok(Err(error)) if error.kind() == ErrorKind::Denied => Err(explain_denial(error)),
            Ok(Err(error)) if error.kind() != ErrorKind::Unknown => Err(error),
            // The caller's own request was not sent.
            _ => Err(failure::connect_timeout_error(sentinel)),
        }
    }
}

/// Replaces a hint about the login of the servers.
fn explain_denial(error: Error) -> Error {
    if error.message().contains("certificate") || error.message().contains("TLS") {
        return error;
    }
    error.with_hint(
        "the sentinels have their own login, `?sentinel_user=NAME&sentinel_password=PASSWORD`, \
         which needs `+sentinel|ckquorum +sentinel|get-master-addr-by-name`",
    )
}
