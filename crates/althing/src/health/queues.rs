//! Reads each group with its workers, and judges its backlog and its running attempts.

use std::time::Duration;

use althing_macros::compile_once;

use super::{Age, Finding, Health, Metric, Part, Problem, Report, all, failures};
use crate::jobs::is_job_queue;
use crate::queue::engine::BATCH_BYTES_MAX;
use crate::queue::{AttemptRecord, Control, Counts, Feature, GroupName, Peeked, Stage};
use crate::services::TURNS_QUEUE;
use crate::work::roster::{self, Entry};
use crate::{Error, ErrorKind, Queue};

const CHECKED_GROUPS_MAX: usize = 1000;
/// The groups of one check divide this number into the sizes of their samples.
const SAMPLED_MESSAGES_MAX: usize = 3000;
/// The least and the most that it reads of one state of one group.
const SAMPLE_SIZE_RANGE: (usize, usize) = (20, 1000);

/// One group, with the first messages in each state.
pub(super) struct SampledGroup<'a> {
    pub(super) name: &'a GroupName,
    queue: Queue,
    control: Control,
    pub(super) counts: Counts,
    has_totals: bool,
    can_peek: bool,
    /// `None` on an engine without a list of workers.
    pub(super) workers: Option<Vec<&'a Entry>>,
    pub(super) ready: Vec<Peeked>,
    pub(super) delayed: Vec<Peeked>,
    pub(super) leased: Vec<Peeked>,
    pub(super) dead: Vec<Peeked>,
}

impl Health {
    /// Lists the groups of all queues, without those of jobs and of running sagas.
    ///
    /// # Errors
    /// The engine fails the request, or cannot list its queues while the scope names none.
    #[compile_once]
    pub async fn groups(&self) -> Result<Vec<GroupName>, Error> {
        let althing = self.althing().await?;
        let queues = match althing.queues().await {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            queues => queues?,
        };

        if let Err(error) = queues.guarantees().require(Feature::ListGroups) {
            let unlisted = Error::new(ErrorKind::Input, error.message())
                .with_hint("pass --queue NAME for each");
            return Some(self.scope.queues.clone())
                .filter(|queues| !queues.is_empty())
                .ok_or(unlisted);
        }

        Ok(althing
            .list_queues()
            .await?
            .into_iter()
            .filter(|group| !is_job_queue(group.queue()) && group.queue() != TURNS_QUEUE)
            .collect())
    }
}

pub(super) async fn check(health: &Health) -> Result<Report, Error> {
    let mut report = Report::default();
    let mut names = health.groups().await?;
    names.extend(health.scope.queues.iter().cloned());
    names.sort();
    names.dedup();
    report.add_gauge(Metric::Queues, &[], names.len());
    report.truncate_with_notice(Part::Queues, &mut names, CHECKED_GROUPS_MAX);

    let workers = match roster::list(health.althing().await?).await {
        Err(error) if matches!(error.kind(), ErrorKind::Unsupported | ErrorKind::Denied) => None,
        workers => Some(workers?),
    };
    let workers = workers.as_deref();

    let read = |name| async move { Ok((name, SampledGroup::read(health, name, workers).await)) };
    let mut groups = Vec::new();
    for (name, group) in all(names.iter().map(read).collect()).await? {
        match group {
            Ok(group) => groups.push(group),
            // It was deleted after it was listed.
            Err(error)
                if error.kind() == ErrorKind::NotFound && !health.scope.queues.contains(name) => {}
            Err(error) => {
                report.add_unreadable(Finding::unreadable(Part::Queues, &name.short(), &error))
            }
        }
    }

    if groups.iter().any(|group| !group.can_peek) {
        let cause = "a broker shows no failures, workers or free space; scrape the workers";
        report.findings.push(Finding::new(Problem::Unchecked, "").with_cause(cause.to_owned()));
    }

    let counts = groups
        .iter()
        .flat_map(|group| [group.counts.delayed, group.counts.leased, group.counts.dead]);
    let large = counts.filter(|count| *count > SAMPLE_SIZE_RANGE.0 as u64).count().max(1);
    let size = (SAMPLED_MESSAGES_MAX / large).clamp(SAMPLE_SIZE_RANGE.0, SAMPLE_SIZE_RANGE.1);

    for found in
        all(groups.into_iter().map(|group| group.sample_and_report(health, size)).collect()).await?
    {
        report.extend(found);
    }
    Ok(report)
}

impl<'a> SampledGroup<'a> {
    pub(super) fn finding(&self, problem: Problem, example: Option<&Peeked>) -> Finding {
        let message =
            example.and_then(|peeked| Some((self.name.clone(), peeked.message.id.clone()?)));
        Finding { message, ..Finding::new(problem, &self.name.short()) }
    }

    async fn read(
        health: &Health,
        name: &'a GroupName,
        workers: Option<&'a [Entry]>,
    ) -> Result<Self, Error> {
        let queue = health.althing().await?.queue(name.queue()).group(name.group());
        let (control, counts) = tokio::try_join!(queue.control(), queue.counts())?;
        let guarantees = queue.guarantees().await?;

        let serves = |worker: &&Entry| {
            worker.sources.iter().flat_map(|source| source.groups()).any(|worker| worker == *name)
        };
        Ok(Self {
            name,
            control,
            counts,
            has_totals: guarantees.supports(Feature::Totals),
            can_peek: guarantees.supports(Feature::Peek),
            workers: workers.map(|workers| workers.iter().filter(serves).collect()),
            ready: Vec::new(),
            delayed: Vec::new(),
            leased: Vec::new(),
            dead: Vec::new(),
            queue,
        })
    }

    async fn sample_and_report(mut self, health: &Health, size: usize) -> Result<Report, Error> {
        self.ready = self.sample(Stage::Ready, self.counts.ready, SAMPLE_SIZE_RANGE.0).await?;
        self.leased = self.sample(Stage::Leased, self.counts.leased, size).await?;
        self.delayed =
            self.sample(Stage::Delayed, self.counts.delayed, 5 * SAMPLE_SIZE_RANGE.0).await?;
        if self.can_peek && self.counts.delayed > self.delayed.len() as u64 {
            self.delayed.retain(|peeked| peeked.attempts == 0);
            self.delayed.extend(self.queue.sample_retries(size).await?);
        }
        self.dead = self.sample(Stage::Dead, self.counts.dead, size).await?;

        let mut report = self.gauges();
        report.findings.extend(failures::findings(&self, &health.scope.thresholds));
        report.findings.extend(self.find_long_attempts(health));
        report.findings.extend(self.find_backlog(health));
        Ok(report)
    }

    async fn sample(&self, stage: Stage, count: u64, size: usize) -> Result<Vec<Peeked>, Error> {
        let wanted = if self.can_peek { size.min(count as usize) } else { 0 };
        let mut sample = Vec::<Peeked>::new();
        while sample.len() < wanted
            && sample.iter().map(|peeked| peeked.message.size()).sum::<usize>()
                < BATCH_BYTES_MAX / 2
        {
            let after = sample.last().map(|peeked| &*peeked.cursor);
            match self.queue.peek_page(stage, after, wanted - sample.len()).await {
                Ok(page) if !page.is_empty() => sample.extend(page),
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => break,
            }
        }
        Ok(sample)
    }

    fn gauges(&self) -> Report {
        let Counts { sent, done, ready, leased, delayed, dead, oldest, .. } = self.counts;
        let mut report = Report::default();
        let labels @ [queue, group] = [("queue", self.name.queue()), ("group", self.name.group())];

        for (stage, count) in Stage::ALL.into_iter().zip([ready, delayed, leased, dead]) {
            report.add_gauge(Metric::Messages, &[queue, group, ("state", stage.name())], count);
        }

        let longest = self.running_attempts().map(|(.., age)| age).max().unwrap_or_default();
        for (metric, value) in [
            (
                Metric::OldestReady,
                if ready == 0 { Some(0) } else { oldest.map(|age| age.as_secs()) },
            ),
            (Metric::Sent, self.has_totals.then_some(sent)),
            (Metric::Done, self.has_totals.then_some(done)),
            (Metric::Workers, self.workers.as_ref().map(|workers| workers.len() as u64)),
            (Metric::LongestAttempt, self.can_peek.then_some(longest.as_secs())),
        ] {
            value.into_iter().for_each(|figure| report.add_gauge(metric, &labels, figure));
        }
        report
    }

    fn running_attempts(&self) -> impl Iterator<Item = (&Peeked, &AttemptRecord, Duration)> {
        let running =
            self.leased.iter().filter_map(|peeked| Some((peeked, peeked.running_attempt()?)));
        running.map(|(peeked, record)| (peeked, record, Age::since(record.start).duration()))
    }

    fn find_long_attempts(&self, health: &Health) -> Option<Finding> {
        let thresholds = &health.scope.thresholds;
        let is_long = |record: &AttemptRecord, age| {
            age >= thresholds.long_attempt_threshold(record.time_limit)
        };
        let long = Vec::from_iter(
            self.running_attempts().filter(|(_, record, age)| is_long(record, *age)),
        );

        let (peeked, record, age) = long.iter().max_by_key(|(.., age)| *age)?;
        let what = record.task.as_deref().or(peeked.message.id.as_deref()).unwrap_or("a message");
        let finding = self.finding(Problem::LongAttempt, Some(peeked)).with_count(long.len());
        Some(
            finding
                .with_cause(format!("{what} still runs on {}", record.worker))
                .with_age(Age::Exactly(*age)),
        )
    }

    fn find_backlog(&self, health: &Health) -> Option<Finding> {
        let Counts { ready, leased, oldest, .. } = self.counts;
        let is_unknown = ready > 0 && oldest.is_none() && !self.can_peek;
        let seen =
            health.memory.track_problem_age(Problem::Backlog, self.name.to_string(), is_unknown);
        let age = oldest.map(Age::Exactly).or(seen);
        let finding = |problem| self.finding(problem, None).with_count(ready).with_age(age);

        if self.control.is_paused {
            return Some(finding(Problem::QueuePaused));
        }
        if age?.duration() < health.scope.thresholds.wait {
            let cause = "this engine does not tell for how long".to_owned();
            return is_unknown
                .then(|| finding(Problem::Backlog).with_cause(cause).downgrade_to_notice_if(true));
        }

        let blocked =
            self.ready.first().filter(|_| self.ready.iter().all(|peeked| peeked.is_blocked));
        if blocked.is_none() && leased == 0 && self.workers.as_ref().is_some_and(Vec::is_empty) {
            return Some(finding(Problem::NoWorker));
        }

        let cause = blocked.map_or_else(
            || self.describe_bottleneck(),
            |peeked| failures::describe_blocker(self, peeked),
        );
        let is_paced =
            self.control.policy.rate.is_some() && age?.duration() < health.scope.thresholds.attempt;
        Some(finding(Problem::Backlog).with_cause(cause).downgrade_to_notice_if(is_paced))
    }

    /// Says why the consumers do not keep up with a backlog.
    fn describe_bottleneck(&self) -> String {
        let leased = self.counts.leased;
        let workers = self.workers.as_deref().unwrap_or_default();
        let running =
            |worker: &&Entry| worker.sources.iter().map(|source| source.running).sum::<usize>();

        match (self.control.policy.rate, self.control.policy.max_running, workers.first()) {
            (Some((count, period)), ..) => {
                format!("its policy has a rate of {count} in {period:?}")
            }
            (_, Some(limit), _) if leased >= limit.into() => {
                format!("its policy allows {limit} at a time")
            }
            _ if leased > 0 => format!("its consumers hold {leased}, and do not keep up"),
            (.., Some(_)) if workers.iter().all(|worker| running(worker) > 0) => {
                "its workers are busy with other work".to_owned()
            }
            (.., Some(worker)) => {
                format!("the worker {} is listed, but holds no message", worker.name())
            }
            _ => "no consumer holds a message".to_owned(),
        }
    }
}
