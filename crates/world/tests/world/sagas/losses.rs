//! What each failover has taken from each saga, and the wrong books that no coordinator can avoid.
//!
//! A saga repeats its lost calls, and the services repeat their answers. But nobody repeats the
//! decision of a deadline, a limit or a person. And an engine that has lost writes looks like one
//! that has never had them, so a coordinator acts in both in the same way.

use std::collections::{BTreeMap, BTreeSet};

use althing::services::{Operation, Status, Workflow};
use althing_engine_api::sync::Mutex;

use super::shop::{self, Step};

static LOSSES: Mutex<BTreeMap<u32, Loss>> = Mutex::new(BTreeMap::new());

#[derive(Clone, Default)]
struct Loss {
    /// The steps that were due only in the lost part.
    steps: BTreeSet<usize>,
    is_rollback_lost: bool,
    is_repair_lost: bool,
}

/// How far the engine says that a saga has come.
#[derive(Default)]
struct Progress {
    done_steps: usize,
    /// Whether it rolls back without a refusal.
    is_cancelled: bool,
    repairs: usize,
}

/// Calls `fail_over`, and notes what the engine has forgotten since.
pub(crate) async fn note_losses_of(fail_over: impl FnOnce()) {
    let before = progress_of_all().await;
    fail_over();
    let after = progress_of_all().await;

    let mut losses = LOSSES.lock();
    for (order, (before, after)) in (0..).zip(before.into_iter().zip(after)) {
        let loss = losses.entry(order).or_default();
        loss.steps.extend(after.done_steps + 1..=before.done_steps);
        loss.is_rollback_lost |= before.is_cancelled && !after.is_cancelled;
        loss.is_repair_lost |= before.repairs > after.repairs;
    }
}

/// Returns whether a loss explains the wrong balance of a step in a finished saga.
pub(super) fn is_out_of_reach(step: Step, status: &Status) -> bool {
    let loss = LOSSES.lock().get(&step.order).cloned().unwrap_or_default();
    let account = shop::account(step);

    if status.state == "done" {
        // The answer to `do` has outlived the rollback that has undone the step.
        return loss.is_rollback_lost && account.balance == 0 && account.has_undo_row;
    }

    // The saga has rolled back before it came to the forgotten step again.
    let is_cut_short =
        Progress::of(status).is_cancelled || loss.is_rollback_lost || loss.is_repair_lost;
    is_cut_short && loss.steps.contains(&step.step) && account.balance == 1 && !account.has_undo_row
}

async fn progress_of_all() -> Vec<Progress> {
    let mut all = Vec::new();
    for order in 0..super::order_count() {
        let status = super::status(order).await.expect("this connection has no faults");
        all.push(status.as_ref().map(Progress::of).unwrap_or_default());
    }
    all
}

impl Progress {
    fn of(status: &Status) -> Self {
        let Workflow::Saga { answers, is_cancelled, .. } = &status.transaction.work else {
            unreachable!("each order is a saga");
        };
        let done = answers.iter().filter(|answer| matches!(answer, (Operation::Do, _, false)));
        Self {
            done_steps: done.count(),
            is_cancelled: *is_cancelled,
            repairs: status.transaction.interventions.len(),
        }
    }
}
