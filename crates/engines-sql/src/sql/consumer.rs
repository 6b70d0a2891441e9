//! A consumer of one group in an SQL database.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use althing_engine_api::Error;
use althing_engine_api::engine::Wakes;
use althing_engine_api::queue::{
    AttemptRecord, ClaimOptions, Claimed, ConsumerSettings, GroupName, Outcome, Receipt,
    Subscription,
};
use althing_engine_api::support::consuming::{claim_or_wait, log_burial};
use althing_engine_api::support::idle::Idle;
use althing_engine_api::support::line::poll_interval;
use althing_engine_api::sync::Mutex;
use althing_macros::prove_send_once;
use async_trait::async_trait;
use futures_util::future::BoxFuture;

use super::Row;
use super::message_requests::{GroupRequest, TOO_EARLY};
use super::messages::{MessageRoutines, first_count, take_message};
use super::wakeups::{Called, Line, Wakeups};

/// The interval at which a consumer deletes done messages whose retention has ended.
const FORGET_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Consumer {
    routines: Arc<dyn MessageRoutines>,
    wakeups: Arc<dyn Wakeups>,
    changes: super::Subscription,
    group: GroupName,
    settings: ConsumerSettings,
    idle: Idle,
    line: Option<Box<dyn Line>>,
    /// When a cleanup last left nothing behind, or a claim found nothing to clean up.
    forgotten: Mutex<Option<Instant>>,
    /// Whether other consumers may be waiting for this consumer's messages to finish, because of a
    /// key or `running_max`.
    holds_others_up: AtomicBool,
    next_turn: Mutex<Option<Duration>>,
}

impl Consumer {
    pub(super) fn new(
        routines: &Arc<dyn MessageRoutines>,
        wakeups: &Arc<dyn Wakeups>,
        group: &GroupName,
        settings: &ConsumerSettings,
    ) -> Self {
        Self {
            routines: routines.clone(),
            wakeups: wakeups.clone(),
            changes: wakeups.subscribe(group.queue()),
            group: group.clone(),
            settings: settings.clone(),
            idle: Idle::default(),
            line: wakeups.line(group),
            forgotten: Mutex::default(),
            holds_others_up: false.into(),
            next_turn: Mutex::default(),
        }
    }

    async fn forget_if_due(&self) -> Result<(), Error> {
        if self.forgotten.lock().is_none_or(|time| time.elapsed() > FORGET_INTERVAL) {
            let rows = self.routines.call_on(&self.group, GroupRequest::Forget).await?;
            *self.forgotten.lock() = (first_count(&rows)? == 0).then(Instant::now);
        }
        Ok(())
    }

    async fn wait_for_change(&self, poll: Option<Duration>) {
        let is_notified = self.changes.is_notified();
        let rank = self.line.as_ref().map_or(0, |line| line.join(is_notified));
        let poll = poll.unwrap_or_else(|| match self.wakeups.wakes() {
            Wakes::Told => poll_interval(rank, self.settings.lease),
            Wakes::Asks(interval) => interval,
        });

        let for_all = async {
            self.changes.woken().await;
            self.line.iter().for_each(|line| line.note_call_for_all());
        };
        let waiting = self.idle.wait(is_notified, poll, for_all);
        let Some(line) = &self.line else { return waiting.await };
        tokio::select! {
            () = waiting => {}
            is_called = line.wait() => if is_called {
                self.idle.reset();
            },
        }
    }

    /// Reads one row of a claim.
    fn read_claimed(&self, mut row: Row) -> Result<Option<Claimed>, Error> {
        if row.number(0)? == TOO_EARLY {
            *self.next_turn.lock() = Some(row.duration(2)?);
            return Ok(None);
        }
        if row.number(0)? == 0 {
            if row.number(1)? == 0 {
                *self.forgotten.lock() = Some(Instant::now());
            }
            self.idle.set_due_in(row.duration(2).ok());
            return Ok(None);
        }
        self.idle.note_message();
        let attempt = row.count(2)?.try_into().unwrap_or(u32::MAX);
        if row.number(1)? == 0 {
            log_burial(&self.group, row.optional_text(3)?.as_deref(), attempt);
            return Ok(None);
        }
        Ok(Some(Claimed {
            receipt: read_receipt(&row)?,
            attempt,
            message: take_message(&mut row, 3)?,
        }))
    }

    /// Makes a call that returns the receipts that are still held.
    async fn find_held(
        &self,
        request: GroupRequest,
        receipts: &[Receipt],
    ) -> Result<Vec<bool>, Error> {
        let rows = self.routines.call_on(&self.group, request).await?;
        let held = rows.iter().map(read_receipt).collect::<Result<BTreeSet<_>, _>>()?;
        Ok(receipts.iter().map(|receipt| held.contains(receipt)).collect())
    }
}

fn read_receipt(row: &Row) -> Result<Receipt, Error> {
    Ok(Receipt { handle: row.count(0)?, token: row.token(1)? })
}

#[async_trait]
#[prove_send_once]
impl Subscription for Consumer {
    async fn claim(&self, limit: usize, wait: Duration) -> Result<Vec<Claimed>, Error> {
        claim_or_wait(self, &self.settings, limit, wait).await
    }

    async fn claim_with(
        &self,
        limit: usize,
        _: Duration,
        ClaimOptions { attempts_max, running_max, pace, .. }: ClaimOptions,
    ) -> Result<Vec<Claimed>, Error> {
        self.forget_if_due().await?;
        let lease = self.settings.lease;
        let request = GroupRequest::Claim { limit, lease, attempts_max, running_max, pace };
        *self.next_turn.lock() = None;
        self.line.iter().for_each(|line| line.start_claim());
        let rows = self.routines.call_on(&self.group, request).await?;
        let claimed = rows.into_iter().filter_map(|row| self.read_claimed(row).transpose());
        let claimed = claimed.collect::<Result<Vec<_>, _>>()?;
        if running_max.is_some() || claimed.iter().any(|it| it.message.key.is_some()) {
            self.holds_others_up.store(true, Ordering::Relaxed);
        }
        // A consumer that waits for its turn does not listen.
        if !claimed.is_empty() || self.next_turn().is_some() {
            self.line.iter().for_each(|line| line.leave_with_messages());
        }
        Ok(claimed)
    }

    fn idle(&self, options: ClaimOptions) -> Option<BoxFuture<'_, ()>> {
        Some(Box::pin(async move {
            // Skips the wait if the cleanup is unfinished, because the next claim continues it.
            if self.forgotten.lock().is_some() {
                self.wait_for_change(options.poll).await;
            }
        }))
    }

    async fn step_aside(&self) {
        if let Some(line) = &self.line {
            line.step_aside().await;
        }
    }

    async fn close(&self) {
        self.step_aside().await;
    }

    fn next_turn(&self) -> Option<Duration> {
        *self.next_turn.lock()
    }

    async fn expire(&self, receipts: &[Receipt]) -> Result<Vec<bool>, Error> {
        let held = self.find_held(GroupRequest::Expire(receipts.to_vec()), receipts).await?;
        if self.holds_others_up.load(Ordering::Relaxed) {
            self.wakeups.announce(self.group.queue(), Called::Next(receipts.len())).await;
        }
        Ok(held)
    }

    async fn renew(&self, receipts: &[Receipt]) -> Result<Vec<bool>, Error> {
        let request =
            GroupRequest::Renew { lease: self.settings.lease, receipts: receipts.to_vec() };
        self.find_held(request, receipts).await
    }

    async fn record_attempts(&self, records: &[(Receipt, AttemptRecord)]) -> Result<(), Error> {
        let records = records.iter().map(|(receipt, record)| (*receipt, record.encode())).collect();
        self.routines.call_on(&self.group, GroupRequest::RecordAttempts(records)).await.map(drop)
    }

    async fn settle(&self, outcomes: &[(Receipt, Outcome)]) -> Result<Vec<bool>, Error> {
        self.settle_with(outcomes, true).await
    }

    async fn settle_with(
        &self,
        outcomes: &[(Receipt, Outcome)],
        is_counted: bool,
    ) -> Result<Vec<bool>, Error> {
        let receipts: Vec<Receipt> = outcomes.iter().map(|(receipt, _)| *receipt).collect();
        let returns = |it: &(_, Outcome)| matches!(it.1, Outcome::Retry { .. } | Outcome::Release);
        let frees = self.holds_others_up.load(Ordering::Relaxed) || outcomes.iter().any(returns);
        let retention = self.settings.retention;
        let outcomes = outcomes.to_vec();
        let held = self
            .find_held(GroupRequest::Settle { retention, outcomes, is_counted }, &receipts)
            .await?;
        if frees {
            self.wakeups.announce(self.group.queue(), Called::Next(receipts.len())).await;
        }
        Ok(held)
    }
}
