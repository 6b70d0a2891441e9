//! The other machines that could take a job's tasks.
//!
//! No result depends on this knowledge, so an engine that does not answer means that there are
//! none.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use althing::jobs::roster;
use althing::kv::Write;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::{Assignment, Member};
use crate::machine_states::Seats;

/// How long a reading is used.
const READING_AGE_MAX: Duration = Duration::from_millis(500);
/// The time in which a running worker finds a new job and lists it.
const JOINING_TIME: Duration = Duration::from_secs(3);
/// It exceeds the longest pause, before each of which a machine writes its mark again.
const MARK_TTL: Duration = Duration::from_secs(900);

pub(super) struct Colleagues {
    pub(super) member: Arc<Member>,
    /// The start of the job's keys. All of them expire.
    pub(super) prefix: String,
    id: u32,
    /// No other machine takes a task whose key belongs to this one.
    is_sticky: bool,
    /// Only the machines of this process get tasks.
    needs_submitter: bool,
    seats: Option<Arc<Seats>>,
    joined: Instant,
    reading: Mutex<Option<(Instant, Reading)>>,
}

#[derive(Clone, Default)]
pub(super) struct Reading {
    pub(super) is_alone: bool,
    /// The names of those that are not failing.
    pub(super) sound: BTreeSet<String>,
}

impl Colleagues {
    pub(super) fn new(
        member: &Arc<Member>,
        Assignment { status, description, submitter, .. }: &Assignment,
    ) -> Self {
        Self {
            member: member.clone(),
            prefix: format!("althing/job-failures/{}/{:08x}/", status.name, status.id),
            id: status.id,
            is_sticky: status.is_sticky,
            needs_submitter: description.needs_submitter(),
            seats: submitter.as_ref().map(|it| it.seats.clone()),
            joined: Instant::now(),
            reading: Mutex::default(),
        }
    }

    pub(super) async fn read(&self) -> Reading {
        let mut kept = self.reading.lock().await;
        match &*kept {
            Some((time, reading)) if time.elapsed() < READING_AGE_MAX => reading.clone(),
            _ => {
                let reading = self.read_anew().await;
                kept.insert((Instant::now(), reading)).1.clone()
            }
        }
    }

    /// Tells the others whether this machine is failing.
    pub(super) async fn mark(&self, is_failing: bool) {
        let key = format!("{}machines/{}", self.prefix, self.member.name);
        let write = if is_failing { Write::put(key, "").ttl(MARK_TTL) } else { Write::delete(key) };
        let _ = self.member.althing.kv().write(write).await;
    }

    async fn read_anew(&self) -> Reading {
        let mut names = if self.is_sticky { BTreeSet::new() } else { self.machines().await };
        names.remove(&self.member.name);
        let is_alone = names.is_empty();
        if !is_alone {
            let prefix = format!("{}machines/", self.prefix);
            for mark in self.member.althing.kv().list(&prefix).await.unwrap_or_default() {
                names.remove(&mark.key[prefix.len()..]);
            }
        }
        Reading { is_alone, sound: names }
    }

    async fn machines(&self) -> BTreeSet<String> {
        let works = |worker: &roster::Entry| match worker.jobs.iter().find(|job| job.id == self.id)
        {
            _ if worker.is_draining => false,
            _ if self.needs_submitter && worker.pid != std::process::id() => false,
            Some(job) => job.left.is_none(),
            None => self.joined.elapsed() < JOINING_TIME,
        };
        let listed = roster::list(&self.member.althing).await.unwrap_or_default();
        let listed = listed.into_iter().map(|(_, worker)| worker).filter(works);
        listed
            .map(|worker| worker.machine)
            .chain(self.seats.iter().flat_map(|it| it.expected()))
            .collect()
    }
}
