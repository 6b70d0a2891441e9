//! The processes that run one schedule or crontab. During a deploy they can have different
//! expressions and commands, and those of the process that started last hold.

use std::time::{Duration, SystemTime};

use althing_client::{Group, Guard};
use althing_engine_api::{Error, clock};
use althing_macros::compile_once;

use crate::queue::retry::{RecentDenials, retry_transient_or_full};

/// Separates the start from the version in a payload.
const SEPARATOR: char = '+';

/// This process's membership in the group of the schedule's processes.
pub(super) struct Peers {
    group: Group,
    lease: Duration,
    /// The start of this process, a plus, its version, a space, and its times. Later starts sort
    /// last.
    payload: String,
    membership: Guard,
}

impl Peers {
    /// `version` is a word that stands for the work of a tick, or empty if that is unknown.
    pub(super) async fn join(
        group: Group,
        lease: Duration,
        times: &str,
        version: &str,
    ) -> Result<Self, Error> {
        let start = clock::system_time()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default()
            .as_micros();
        let payload = format!("{start:020}{SEPARATOR}{version} {times}");
        let membership =
            retry_transient_or_full(|| group.join(&payload).lease(lease).into_future()).await?;

        Ok(Self { group, lease, payload, membership })
    }

    /// Joins again each time that the membership is lost. A watch would cost each schedule a poll.
    #[compile_once]
    pub(super) async fn keep_membership(&self) -> Error {
        self.membership.lost_at_renewal().await;
        let mut denials = RecentDenials::default();
        loop {
            let join = || self.group.join(&self.payload).lease(self.lease).into_future();
            match denials.pause_if_refused(retry_transient_or_full(join).await).await {
                Ok(Some(membership)) => drop(membership.lost_at_renewal().await),
                Ok(None) => {}
                Err(error) => return error,
            }
        }
    }

    /// Returns what the newest process has that this one has not.
    pub(super) async fn difference_of_newest(&self) -> Result<Option<String>, Error> {
        let newest = self.newest_other().await?;
        let both = newest.as_deref().and_then(Work::of).zip(Work::of(&self.payload));
        let Some((newest, own)) = both else { return Ok(None) };

        if newest.times != own.times {
            return Ok(Some(format!("other times ({})", newest.times)));
        }
        let has_other_version =
            newest.version.zip(own.version).is_some_and(|(newest, own)| newest != own);
        Ok(has_other_version.then(|| "another command".to_owned()))
    }

    pub(super) async fn is_newest(&self) -> Result<bool, Error> {
        Ok(self.newest_other().await?.is_none())
    }

    /// Returns the payload of the newest process, unless that is this one.
    async fn newest_other(&self) -> Result<Option<String>, Error> {
        let members = retry_transient_or_full(|| self.group.members()).await?;
        let payloads =
            members.iter().map(|member| String::from_utf8_lossy(&member.payload).into_owned());
        Ok(payloads.filter(|payload| *payload > self.payload).max())
    }
}

/// What a payload says that its process runs.
struct Work<'a> {
    times: &'a str,
    version: Option<&'a str>,
}

impl<'a> Work<'a> {
    fn of(payload: &'a str) -> Option<Self> {
        let (start, times) = payload.split_once(' ')?;
        let version = start.split_once(SEPARATOR).map(|(_, version)| version);
        Some(Self { times, version: version.filter(|version| !version.is_empty()) })
    }
}
