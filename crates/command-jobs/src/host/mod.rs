//! Runs commands on this machine. It knows no engine: a [worker](crate::worker) in this process or
//! at the other end of a link holds their tasks.

mod admission;
pub(crate) mod agent;
mod common;
mod delivery;
mod executor;
pub(crate) mod feed;
mod made;
mod reconnection;
mod tasks;
mod workspace;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use althing_macros::compile_once;
use althing_process::Runner;
use althing_work::work::Worker;
use tokio_util::sync::CancellationToken;

pub(crate) use self::executor::{CommandContext, Executor};
pub(crate) use self::feed::BlockStream;
pub use self::reconnection::attach;
pub(crate) use self::tasks::RunningTasks;
use crate::link::{Link, Mode, standard_streams};
use crate::resources::Declared;
use crate::sent::FileSettings;

/// The argument of a process that calls [`Host::serve_standard_streams`]. With two names and a
/// number of milliseconds after it, that calls [`Host::serve_session`].
pub const AGENT_FLAG: &str = "--run-tasks-from-input";
/// The argument of a process that calls [`attach`], before the name.
pub const ATTACH_FLAG: &str = "--attach-to-tasks";
/// The only argument of a process that prints [`AGENT_VERSION`].
pub const AGENT_VERSION_FLAG: &str = "--agent-version";
pub const AGENT_VERSION: &str = crate::protocol::VERSION;

/// What the commands of all jobs in this process share.
#[derive(Debug)]
pub struct Host {
    pub(crate) settings: HostSettings,
    pub(crate) tasks: Arc<RunningTasks>,
    /// The number of commands that run.
    commands: AtomicU32,
}

/// How a host works for all jobs.
#[derive(Debug)]
pub struct HostSettings {
    /// Its name in results.
    pub name: String,
    pub worker: Worker,
    /// The number of that worker's slots.
    pub slots: u32,
    pub runner: Arc<Runner>,
    /// Whether a stop lets running commands finish.
    pub has_grace: bool,
    pub files: FileSettings,
    pub declared: Declared,
}

impl Host {
    pub fn new(settings: HostSettings) -> Arc<Self> {
        Arc::new(Self { settings, tasks: Arc::default(), commands: AtomicU32::new(0) })
    }

    /// Runs tasks for the submitter at the standard streams, until it closes them or falls silent.
    #[compile_once]
    pub async fn serve_standard_streams(self: &Arc<Self>) -> io::Result<()> {
        let link = Link::over_standard_streams()?;
        agent::serve(self, link, agent::SlotOwner::OfSubmitter).await;
        Ok(())
    }

    /// Like [`Self::serve_standard_streams`], and gives a submitter that falls silent the `grace`
    /// time to [`attach`] to `name`. All runs of a job give this host the same `job_socket`.
    #[compile_once]
    pub async fn serve_session(
        self: &Arc<Self>,
        name: &str,
        job_socket: &str,
        grace: Duration,
    ) -> io::Result<()> {
        let (link, session) = Link::resumable(Mode::Server);
        let is_submitter_silent = session.heartbeat_check();
        let connect = reconnection::keep_connected(session, standard_streams()?, name, grace);

        let superseded = CancellationToken::new();
        let work = async {
            let listener = reconnection::take_over_job_socket(job_socket).await;
            let mut successor = None;
            let make_way = async {
                successor = Some(
                    reconnection::next_successor(listener.as_ref(), is_submitter_silent).await,
                );
                superseded.cancel();
                std::future::pending().await
            };
            tokio::select! {
                _ = agent::serve(self, link, agent::SlotOwner::OfSubmitter) => {}
                never = make_way => never,
            }
            // The successor binds the socket as soon as its connection closes.
            drop((listener, successor));
        };
        tokio::join!(work, superseded.run_until_cancelled(connect));
        Ok(())
    }

    /// Returns whether a command runs.
    pub(crate) fn is_busy(&self) -> bool {
        self.commands.load(Ordering::Relaxed) > 0
    }
}
