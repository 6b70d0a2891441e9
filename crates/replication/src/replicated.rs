//! Opens a machine, changes it and reads it.

use std::fmt;
use std::io::{self, Read};
use std::sync::Arc;

use althing_core::Entry;
use althing_state_machine::{Record, Stamp, Ticket, encode};
use tokio::sync::watch;

use crate::factory::Factory;
use crate::node_thread::{self, EndSignal, Node, cause_of_stop};
use crate::runtime::RequestError;
use crate::runtime::tls::unix_seconds;
use crate::stamps::Obstacle;
use crate::{Config, Error, ErrorKind, StateMachine};

/// Maximum size of an encoded command. It leaves room in the entry for the ID and the origin.
const COMMAND_BYTES_MAX: usize = Entry::PAYLOAD_SIZE_MAX - 1024;

/// One node of a replicated machine. Any node takes commands and reads.
///
/// Clones share the node, which stops when the last is dropped. The calls need a Tokio runtime.
pub struct Replicated<M: StateMachine> {
    pub(crate) node: Arc<Node<M>>,
    stop: watch::Sender<()>,
    ended: EndSignal,
}

impl<M: StateMachine> Replicated<M> {
    /// Recovers the state from the folder, and connects to the other members. With an empty folder,
    /// it waits until they confirm that this node is new.
    ///
    /// # Errors
    /// The configuration, the folder or the port is unusable, or the others refuse this node.
    pub async fn open(config: Config) -> Result<Self, Error> {
        Self::start(config, Factory::of_trait()).await
    }

    /// Like [`Self::open`], with each state from `factory` instead of `Default` and
    /// [`Snapshot::load`](crate::Snapshot::load). It gets the snapshot to load, or `None` for the
    /// first state. It is called again for a snapshot from the leader, while the old state lives.
    ///
    /// # Errors
    /// See [`Self::open`]. An error of `factory` stops the node.
    pub async fn open_with(
        config: Config,
        factory: impl Fn(Option<&mut dyn Read>) -> io::Result<M> + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        Self::start(config, Factory::new(factory)).await
    }

    async fn start(config: Config, factory: Factory<M>) -> Result<Self, Error> {
        let (stop, stopped) = watch::channel(());
        let (node, ended) = node_thread::start(config, factory, stopped).await?;
        Ok(Self { node, stop, ended })
    }

    /// Returns the output of a command, once a majority has it on disk and this node has applied
    /// it. It applies at most once, also across a change of the leader.
    ///
    /// # Errors
    /// After [`ErrorKind::Unknown`], or if the call is cancelled, a second call could apply the
    /// command twice. Use [`Self::propose_once`] for a command that you retry.
    pub async fn propose(&self, command: &M::Command) -> Result<M::Output, Error> {
        self.submit(None, command).await
    }

    /// Like [`Self::propose`], but a repeated `id` returns the first output and applies nothing.
    /// That holds on any node, for the [retention](Config::id_retention) of IDs.
    ///
    /// # Errors
    /// The ID belongs to another command, or does not have 1 to 128 bytes. Retry while the error
    /// [is transient](Error::is_transient).
    pub async fn propose_once(&self, id: &str, command: &M::Command) -> Result<M::Output, Error> {
        if !(1..=Ticket::ID_BYTES_MAX).contains(&id.len()) {
            return Err(Error::input("an ID needs 1 to 128 bytes"));
        }
        self.submit(Some(id), command).await
    }

    /// Reads a state that has every command which any node has answered before this call. Commands
    /// wait while `read` runs.
    ///
    /// # Errors
    /// No majority responds, or this node has diverged or stopped.
    pub async fn read<T>(&self, read: impl FnOnce(&M) -> T) -> Result<T, Error> {
        self.linearizable_barrier().await?;
        self.read_local(read).await
    }

    /// Reads this node's state, which can be old, without asking another.
    ///
    /// # Errors
    /// This node has diverged or stopped.
    pub async fn read_local<T>(&self, read: impl FnOnce(&M) -> T) -> Result<T, Error> {
        let state = self.node.host.state.lock().clone();
        let state = state.read().await;
        if self.node.host.fault.get().is_some() || self.ended.initialized() {
            drop(state);
            return Err(cause_of_stop(&self.ended).await);
        }
        self.check_not_diverged()?;
        Ok(read(&state.machine))
    }

    /// Returns a channel that wakes after this node has applied entries or a snapshot.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.node.host.changes.subscribe()
    }

    /// Waits until the node has stopped.
    ///
    /// # Errors
    /// It was removed, or its disk or its machine has failed.
    pub async fn stopped(&self) -> Result<(), Error> {
        self.ended.wait().await.clone()
    }

    /// Hands the leadership over, stops the node, and frees its folder and its port.
    ///
    /// # Errors
    /// See [`Self::stopped`].
    pub async fn shutdown(&self) -> Result<(), Error> {
        // Without a handover, the others hold an election.
        let _ = self.node.handle.resign().await;
        self.stop.send_replace(());
        self.stopped().await
    }

    pub(crate) async fn linearizable_barrier(&self) -> Result<(), Error> {
        match self.node.handle.linearizable_barrier().await {
            Ok(()) => Ok(()),
            Err(error) => Err(self.explain_read_error(error).await),
        }
    }

    async fn explain_read_error(&self, error: RequestError) -> Error {
        match error {
            RequestError::TimedOut => {
                Error::new(ErrorKind::Unavailable, "this node has not caught up in time")
            }
            error => self.explain_request_error(error).await,
        }
    }

    pub(crate) async fn explain_request_error(&self, error: RequestError) -> Error {
        let transport = &self.node.transport;
        match error {
            RequestError::Stopped => cause_of_stop(&self.ended).await,
            RequestError::TimedOut => {
                let message = "the change was not confirmed in time, and may still be applied";
                Error::new(ErrorKind::Unknown, transport.append_peer_errors(message))
            }
            error => {
                Error::new(ErrorKind::Unavailable, transport.append_peer_errors(&error.to_string()))
            }
        }
    }

    async fn stamp(&self, version: u32) -> Result<Stamp, Error> {
        if version > M::VERSION {
            let message = format!("the command needs version {version}; raise `VERSION` to that");
            return Err(Error::input(message));
        }

        match self.node.stamp(version).await {
            Ok(stamp) => Ok(stamp),
            Err(Obstacle::Request(error)) => Err(self.explain_read_error(error).await),
            Err(Obstacle::TooOld(members)) => {
                let names = self.member_names_where(|member| members.contains(&member.id));
                let message =
                    format!("the command needs version {version}; start or upgrade {names} first");
                Err(Error::new(ErrorKind::Unavailable, message))
            }
        }
    }

    async fn submit(&self, id: Option<&str>, command: &M::Command) -> Result<M::Output, Error> {
        self.check_not_diverged()?;

        let (bytes, fingerprint) = encode(command)
            .map_err(|error| Error::input(format!("cannot store the command: {error}")))?;
        if bytes.len() > COMMAND_BYTES_MAX {
            return Err(Error::input("the command exceeds 16 MiB; split it"));
        }

        let stamp = self.stamp(M::needs_version(command)).await?;
        let ticket = id.map(|id| {
            let time = unix_seconds();
            let expiry = time.saturating_add(self.node.id_retention.as_secs());
            Ticket { id: id.to_owned(), fingerprint, time, expiry }
        });
        let record = Record::Command(Some(stamp), ticket, &bytes);
        match self.node.propose(&record).await {
            Ok(outcome) => outcome.expect("it is a command").map_err(Error::of_refusal),
            Err(error) => Err(self.explain_request_error(error).await),
        }
    }
}

impl<M: StateMachine> Clone for Replicated<M> {
    fn clone(&self) -> Self {
        Self { node: self.node.clone(), stop: self.stop.clone(), ended: self.ended.clone() }
    }
}

impl<M: StateMachine> fmt::Debug for Replicated<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Replicated").field(&self.node.settings.name).finish()
    }
}
