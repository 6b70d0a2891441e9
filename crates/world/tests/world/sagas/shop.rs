//! The services of a shop and their books, written as the manual says.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use althing::services::Operation;
use althing::tasks::Task;
use althing::work::{Attempt, Failure};
use althing_engine_api::sync::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{STEP_ATTEMPTS, STEP_NAMES};
use crate::mix::Switch;
use crate::world::{self, has, require};

pub(super) const CHARGE: usize = 1;

static BOOKS: Mutex<BTreeMap<Step, Account>> = Mutex::new(BTreeMap::new());

/// One step of one order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Step {
    pub(super) order: u32,
    pub(super) step: usize,
}

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Undo(Step);

impl Task for Step {
    const NAME: &str = "shop.do";
}

impl Task for Undo {
    const NAME: &str = "shop.undo";
}

/// What a service has stored and seen of one step.
#[derive(Clone, Debug, Default)]
pub(super) struct Account {
    /// How often the step has taken effect, less how often that was undone.
    pub(super) balance: i32,
    pub(super) first_effect: Option<Duration>,
    pub(super) first_undo: Option<Duration>,
    has_do_row: bool,
    pub(super) has_undo_row: bool,
    idempotency_keys: BTreeSet<String>,
    pub(super) is_done_by_hand: bool,
    do_starts: u32,
    undo_starts: u32,
    /// The call that an operator has settled without a warning, and when.
    settled: Option<(Operation, Duration)>,
}

pub(super) fn account(step: Step) -> Account {
    BOOKS.lock().get(&step).cloned().unwrap_or_default()
}

/// Makes a call by hand.
pub(super) fn settle(step: Step, operation: Operation, is_unanswered: bool) {
    with_account(step, |account| {
        account.settled = (!is_unanswered).then(|| (operation, world::now()));
        account.is_done_by_hand |= operation == Operation::Do;
        if operation == Operation::Do { account.apply() } else { account.undo() }
    });
}

pub(super) async fn apply(step: Step, process: Arc<str>, attempt: Attempt) -> Result<(), Failure> {
    let starts = start(step, Operation::Do, &process);
    let is_limited = has(Switch::StepAttempts) && !super::is_past_pivot(step.step);
    if is_limited && !world::has_had_faults() {
        world::meet(Switch::StepAttempts);
        require!(StepAttemptLimit, starts <= STEP_ATTEMPTS, "{step:?} starts {starts} times");
    }

    let mut dice = world::dice(&format!("{step:?}"));
    sleep(dice.millis(0, 400)).await;
    if account(step).has_undo_row {
        world::note(&process, format_args!("bars {step:?}"));
        return Err(Failure::reject("it is barred"));
    }

    // The barrier answers a repeated call without its work.
    if dice.percent(20) && has(Switch::Refusals) && !account(step).has_do_row {
        world::meet(Switch::Refusals);
        world::note(&process, format_args!("refuses {step:?}"));
        return Err(Failure::reject("it is not available"));
    }

    // A payment gateway has no barrier, but knows the keys of its requests.
    if step.step == CHARGE && has(Switch::IdempotencyKeys) {
        let key = attempt.message().id.clone().unwrap_or_default();
        with_account(step, |account| account.apply_once_for(key));
    } else {
        with_account(step, Account::apply);
    }

    let is_callback_lost = starts == 1 && dice.percent(30);
    if super::has_callback(step.step) && !is_callback_lost {
        tokio::spawn(super::call_back(attempt.message().id.clone().unwrap_or_default()));
    }
    fail_after_work(step, Operation::Do, starts)
}

pub(super) async fn undo(Undo(step): Undo, process: Arc<str>, _: Attempt) -> Result<(), Failure> {
    let starts = start(step, Operation::Undo, &process);
    let mut later = (step.step + 1..STEP_NAMES.len()).map(|number| Step { step: number, ..step });
    let standing = later.find(|later| !account(*later).has_undo_row && account(*later).balance > 0);
    require!(UndoOrder, standing.is_none(), "{step:?} is undone before {standing:?}");

    sleep(world::dice(&format!("undo of {step:?}")).millis(0, 400)).await;
    with_account(step, Account::undo);
    fail_after_work(step, Operation::Undo, starts)
}

/// Returns the number of starts of this call.
fn start(step: Step, operation: Operation, process: &str) -> u32 {
    world::meet(Switch::Sagas);
    let name = STEP_NAMES[step.step];
    world::note_start(process, format_args!("{operation:?} {name} of order-{}", step.order));

    let settled = account(step).settled.filter(|(settled, _)| *settled == operation);
    if let Some((_, time)) = settled {
        let is_excused =
            world::has_met(&[Switch::Freezes, Switch::LateReplies, Switch::LateRequests]);
        require!(SettledCallRests, is_excused, "{step:?} was settled at {time:?}");
    }

    with_account(step, |account| {
        let is_undo = operation == Operation::Undo;
        if is_undo {
            account.first_undo.get_or_insert_with(world::now);
        }
        let starts = if is_undo { &mut account.undo_starts } else { &mut account.do_starts };
        *starts += 1;
        *starts
    })
}

/// The first attempts at some calls fail although they have taken effect.
fn fail_after_work(step: Step, operation: Operation, starts: u32) -> Result<(), Failure> {
    let mut dice = world::dice(&format!("failures of {operation:?} {step:?}"));
    let has_mishap = dice.percent(35) && starts <= dice.between(1, 3);
    let mishap = *dice.pick(&[Switch::FailedSteps, Switch::PanickingSteps]);
    if !has_mishap || !has(mishap) {
        return Ok(());
    }

    world::meet(mishap);
    world::note("shop", format_args!("fails after the work of {operation:?} {step:?}"));
    if mishap == Switch::PanickingSteps {
        world::panic_in_handler();
    }
    Err(Failure::retry("the reply is lost"))
}

fn with_account<T>(step: Step, change: impl FnOnce(&mut Account) -> T) -> T {
    change(BOOKS.lock().entry(step).or_default())
}

impl Account {
    fn apply(&mut self) {
        self.first_effect.get_or_insert_with(world::now);
        self.balance += i32::from(!self.has_do_row);
        self.has_do_row = true;
    }

    fn apply_once_for(&mut self, key: String) {
        // A new run of a lost saga has new keys, and a person has none.
        let is_known =
            self.is_done_by_hand || world::has_met(&[Switch::EngineGoesBack]) && self.has_do_row;
        let is_new = self.idempotency_keys.insert(key) && !is_known;
        world::meet(Switch::IdempotencyKeys);
        self.balance += i32::from(is_new);
        self.has_do_row = true;
    }

    fn undo(&mut self) {
        self.balance -= i32::from(self.has_do_row && !self.has_undo_row);
        self.has_do_row = true;
        self.has_undo_row = true;
    }
}
