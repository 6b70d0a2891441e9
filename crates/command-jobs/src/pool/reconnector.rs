//! Connects a host again after its connection has broken, so that its tasks go on.
//!
//! A silent connection says nothing of the host, so the run waits for the whole grace time. A
//! closed one mostly means that the host's side has ended, so it gets one lease.

use std::time::Duration;

use althing_engine_api::backoff::Backoff;
use althing_text::format_duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::shell::{Agent, Connection, Shell};
use super::{CONNECTION_CLOSED, Login, StopReason};
use crate::Warn;
use crate::host::{AGENT_FLAG, ATTACH_FLAG};
use crate::link::{Disconnect, LinkEnding, Session};

/// The first and the longest pause between two logins.
const LOGIN_PAUSE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(10));
/// A longer time could overflow the clock.
const OUTAGE_WAIT_MAX: Duration = Duration::from_hours(365 * 24);

pub(super) struct Reconnector<'a> {
    login: &'a Login,
    grace: Duration,
    warn: Warn,
    /// The name of the session on the host.
    name: String,
}

/// The time since a connection has broken.
struct Outage {
    deadline: Instant,
    /// What the run says if it gives up.
    reason: String,
}

impl<'a> Reconnector<'a> {
    pub(super) fn new(login: &'a Login, grace: Duration, warn: Warn) -> Self {
        Self { login, grace, warn, name: format!("{:016x}", rand::random::<u64>()) }
    }

    /// Returns the arguments of the host's process.
    pub(super) fn host_arguments(&self, job: &str) -> String {
        let own_name = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let job_on_host = format!("{own_name} {job} {}", self.login.name);
        let job_socket = format!("{:08x}", crc32c::crc32c(job_on_host.as_bytes()));
        let milliseconds = u64::try_from(self.grace.as_millis()).unwrap_or(u64::MAX);
        format!("{AGENT_FLAG} {} {job_socket} {milliseconds}", self.name)
    }

    /// Carries `session` until its link is closed or given up, and returns the reason if there is
    /// one. It tells `crash` if the host's process has died.
    pub(super) async fn keep_connected(
        &self,
        mut session: Session,
        first: (Shell, Connection),
        crash: oneshot::Sender<()>,
    ) -> Option<String> {
        let (mut shell, mut connection) = first;
        let program = shell.program.clone();
        let mut outage: Option<Outage> = None;
        loop {
            // A Tokio task of its own lets each host's traffic use another core.
            let carry = async move { (session.use_connection(connection).await, session) };
            let carried;
            (carried, session) = AbortOnDropHandle::new(althing_spawn::task(carry)).await.ok()?;
            let Err(Disconnect { end, was_answered }) = carried else {
                // The run can end before the silence has lasted for a lease.
                if session.heartbeat_check()() {
                    self.warn_of_commands_left(LinkEnding::Silent);
                }
                drop((session, crash));
                return shell.wait_for_exit().await;
            };

            if end == LinkEnding::Closed && shell.has_crashed().await {
                let _ = crash.send(());
                drop(session);
                return shell.wait_for_exit().await;
            }
            if end == LinkEnding::Closed && !was_answered {
                return outage
                    .map(|_| "its worker has ended".to_owned())
                    .or(shell.wait_for_exit().await);
            }
            drop(shell);

            outage.take_if(|_| was_answered);
            let outage =
                outage.get_or_insert_with(|| self.begin_outage(end, session.silence_limit()));
            let attached = tokio::select! {
                attached = timeout_at(outage.deadline, self.log_in(&program)) => attached,
                () = session.closed() => {
                    self.warn_of_commands_left(end);
                    return None;
                }
            };
            (shell, connection) = match attached {
                Ok(Ok(attached)) => attached,
                Ok(Err(refusal)) => return Some(refusal),
                Err(_) => return Some(outage.reason.clone()),
            };
        }
    }

    fn warn_of_commands_left(&self, end: LinkEnding) {
        if end == LinkEnding::Silent {
            (self.warn)(&format!(
                "the run has not reached {}; any commands there go on until --reconnect has passed \
                 or the job runs there again",
                self.login.name
            ));
        }
    }

    fn begin_outage(&self, end: LinkEnding, lease: Duration) -> Outage {
        let after = |wait| Instant::now() + Duration::min(wait, OUTAGE_WAIT_MAX);
        if end == LinkEnding::Closed {
            return Outage {
                deadline: after(self.grace.min(lease)),
                reason: CONNECTION_CLOSED.to_owned(),
            };
        }

        let grace = format_duration(self.grace);
        (self.warn)(&format!(
            "{} is silent; its tasks go on, and the run waits up to {grace} for it (--reconnect)",
            self.login.name
        ));
        Outage { deadline: after(self.grace), reason: format!("it has been silent for {grace}") }
    }

    /// Fails if the host refuses the login. It leaves out `--setup`, which could disturb the tasks.
    async fn log_in(&self, path: &str) -> Result<(Shell, Connection), String> {
        let arguments = format!("{ATTACH_FLAG} {}", self.name);
        let mut backoff = Backoff::new(LOGIN_PAUSE.0, LOGIN_PAUSE.1);
        loop {
            match Shell::start(self.login, None, Agent::Own { arguments: &arguments, path }).await {
                Ok(attached) => return Ok(attached),
                Err(StopReason::Unfit(reason)) => return Err(reason),
                Err(_) => backoff.pause().await,
            }
        }
    }
}
