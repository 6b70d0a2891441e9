//! Reads each group with its workers, and judges its running attempts.

use std::time::Duration;

use althing_macros::compile_once;

use super::progress::{self, Progress};
use super::{Age, Finding, Health, Metric, Part, Problem, Report, all, backlog, failures, within};
use crate::jobs::is_job_queue;
use crate::queue::engine::BATCH_BYTES_MAX;
use crate::queue::{AttemptRecord, Counts, Feature, GroupName, Peeked, Stage, Status};
use crate::services::TURNS_QUEUE;
use crate::work::roster::{self, Entry, GroupReport};
use crate::{Error, ErrorKind, Queue};

/// The groups of one check divide this number into the sizes of their samples.
const SAMPLED_MESSAGES_MAX: usize = 3000;
/// The least and the most that it reads of one state of one group.
const SAMPLE_SIZE_RANGE: (usize, usize) = (20, 1000);
/// Within this time, a worker repeats a failed request and publishes the result.
const ERROR_AGE_MAX: Duration = Duration::from_secs(12);

/// One group, with the first messages in each state.
pub(super) struct SampledGroup<'a> {
    pub(super) name: &'a GroupName,
    queue: Queue,
    pub(super) status: Status,
    /// `None` if nothing calls for it, or no consumer has stored a mark.
    pub(super) progress: Option<Progress>,
    pub(super) counts: Counts,
    has_totals: bool,
    pub(super) can_peek: bool,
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

/// Each group has the whole timeout, so their number is unlimited.
pub(super) async fn check(health: &Health) -> Result<Report, Error> {
    let timeout = health.scope.timeout;
    let mut report = Report::default();
    let mut names = within(timeout, health.groups()).await?;
    names.extend(health.scope.queues.iter().cloned());
    names.sort();
    names.dedup();
    report.add_gauge(Metric::Queues, &[], names.len());

    let workers = match within(timeout, roster::list(health.althing().await?)).await {
        Err(error) if matches!(error.kind(), ErrorKind::Unsupported | ErrorKind::Denied) => None,
        workers => Some(workers?),
    };
    let workers = workers.as_deref();

    let read = |name| {
        within(timeout, async move { Ok((name, SampledGroup::read(health, name, workers).await)) })
    };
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

    let samples =
        groups.into_iter().map(|group| within(timeout, group.sample_and_report(health, size)));
    for found in all(samples.collect()).await? {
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

    /// Returns the rate of the policy, or else that of a worker.
    pub(super) fn rate(&self) -> Option<(u32, Duration)> {
        let of_worker = || self.worker_reports().find_map(|(_, report)| report.rate);
        self.status.control.policy.rate.or_else(of_worker)
    }

    /// Like [`Self::rate`], for the limit of running messages.
    pub(super) fn max_running(&self) -> Option<u32> {
        let of_workers =
            || self.worker_reports().filter_map(|(_, report)| report.max_running).max();
        self.status.control.policy.max_running.or_else(of_workers)
    }

    fn worker_reports(&self) -> impl Iterator<Item = (&Entry, &GroupReport)> {
        let name = self.name.to_string();
        let reports = self.workers.iter().flatten().flat_map(|worker| {
            worker.sources.iter().flat_map(|source| &source.reports).map(|report| (*worker, report))
        });
        reports.filter(move |(_, report)| report.group == name)
    }

    async fn read(
        health: &Health,
        name: &'a GroupName,
        workers: Option<&'a [Entry]>,
    ) -> Result<Self, Error> {
        let queue = health.althing().await?.queue(name.queue()).group(name.group());
        let (status, counts) = tokio::try_join!(queue.status(), queue.counts())?;
        let guarantees = queue.guarantees().await?;

        let serves = |worker: &&Entry| worker.serves(name);
        Ok(Self {
            name,
            status,
            progress: None,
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

        self.progress = self.read_progress().await?;

        let mut report = self.gauges();
        report.findings.extend(self.find_worker_errors(health));
        report.findings.extend(progress::findings(&self, &health.scope.thresholds));
        report.findings.extend(failures::findings(&self, &health.scope.thresholds));
        report.findings.extend(self.find_long_attempts(health));
        report.findings.extend(backlog::find(&self, health));
        Ok(report)
    }

    async fn read_progress(&self) -> Result<Option<Progress>, Error> {
        let Some(totals) = self.status.totals else { return Ok(None) };
        if self.counts.ready + totals.expired + totals.replaced + totals.discarded == 0 {
            return Ok(None);
        }

        let marks = match self.queue.marks().await {
            Err(error) if error.kind() == ErrorKind::Denied => return Ok(None),
            marks => marks?,
        };
        Ok(Progress::new(marks, totals))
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

        let totals = self.status.totals;
        let longest = self.running_attempts().map(|(.., age)| age).max().unwrap_or_default();
        for (metric, value) in [
            (
                Metric::OldestReady,
                if ready == 0 { Some(0) } else { oldest.map(|age| age.as_secs()) },
            ),
            (Metric::Sent, self.has_totals.then_some(sent)),
            (Metric::Done, self.has_totals.then_some(done)),
            (Metric::Expired, totals.map(|totals| totals.expired)),
            (Metric::Replaced, totals.map(|totals| totals.replaced)),
            (Metric::Discarded, totals.map(|totals| totals.discarded)),
            (Metric::Workers, self.workers.as_ref().map(|workers| workers.len() as u64)),
            (Metric::LongestAttempt, self.can_peek.then_some(longest.as_secs())),
        ] {
            value.into_iter().for_each(|figure| report.add_gauge(metric, &labels, figure));
        }
        report
    }

    pub(super) fn running_attempts(
        &self,
    ) -> impl Iterator<Item = (&Peeked, &AttemptRecord, Duration)> {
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

    fn find_worker_errors(&self, health: &Health) -> Option<Finding> {
        let errors = self.worker_reports().filter_map(|(worker, report)| {
            let error = report.error.as_ref()?;
            let age = error.last.duration_since(error.first).ok()?;
            let is_current = Age::since(error.last).duration() < ERROR_AGE_MAX;
            let has_lasted = age >= health.scope.thresholds.short_wait();
            (is_current && has_lasted).then_some((worker, &error.message, Age::AtLeast(age)))
        });
        let errors = Vec::from_iter(errors);

        let (worker, error, age) = errors.iter().max_by_key(|(.., age)| age.duration())?;
        let finding = self.finding(Problem::WorkerErrors, None).with_count(errors.len());
        Some(finding.with_cause(format!("{}: {error}", worker.name())).with_age(*age))
    }
}
