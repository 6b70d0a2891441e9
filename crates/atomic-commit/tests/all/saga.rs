//! Tests sagas with lost responses, refusals and retries, and with a driver that crashes at any
//! point and recovers from its persisted responses.

use std::collections::BTreeSet;

use althing_atomic_commit::Decision;
use althing_atomic_commit::saga::{Call, Outcome, Plan, Response, Saga};
use althing_atomic_commit::tcc::{self, Tcc};
use althing_core::Random;
use proptest::prelude::*;

/// A service that tolerates duplicated and reordered calls.
#[derive(Clone, Debug, Default)]
struct Service {
    is_done: bool,
    is_undone: bool,
    refuses: bool,
}

impl Service {
    fn handle(&mut self, call: Call) -> Response {
        match call {
            Call::Do(_) if self.refuses => return Response::Refused,
            // An action that arrives after its compensation has no effect.
            Call::Do(_) => self.is_done |= !self.is_undone,
            Call::Undo(_) => (self.is_done, self.is_undone) = (false, true),
        }
        Response::Done
    }
}

#[derive(Debug)]
struct Case {
    plan: Plan,
    after: Vec<BTreeSet<usize>>,
    refuses: Vec<bool>,
    seed: u64,
}

fn cases() -> impl Strategy<Value = Case> {
    (1..7_usize, any::<u64>()).prop_map(|(count, seed)| {
        let mut random = Random::new(seed);
        let mut before = |step: usize| (0..step).filter(|_| random.chance(0.4)).collect();
        let after: Vec<BTreeSet<usize>> = (0..count).map(&mut before).collect();
        let refuses = (0..count).map(|_| random.chance(0.15)).collect();
        let plan = Plan::new(after.clone()).expect("steps depend on earlier steps");
        Case { plan, after, refuses, seed }
    })
}

/// Runs one saga. Returns its outcome, or a description of the violation.
fn run(case: &Case) -> Result<Outcome, String> {
    let mut random = Random::new(case.seed ^ 1);
    let service = |refuses: &bool| Service { refuses: *refuses, ..Service::default() };
    let mut services: Vec<Service> = case.refuses.iter().map(service).collect();
    let mut written: Vec<(Call, Response)> = Vec::new();
    let mut saga = Saga::new(case.plan.clone());
    for _ in 0..10_000 {
        if let Some(ending) = saga.outcome() {
            return check(ending, &services).map(|()| ending);
        }
        if random.chance(0.2) {
            saga = Saga::new(case.plan.clone());
            for (call, answer) in &written {
                saga.record_response(*call, *answer);
            }
        }
        let due = saga.due();
        if due.is_empty() {
            return Err(format!("the saga is stuck: {saga:?}"));
        }
        let call = due[random.below(due.len() as u64) as usize];
        let (Call::Do(step) | Call::Undo(step)) = call;
        let later = (0..services.len()).filter(|later| case.after[*later].contains(&step));
        if matches!(call, Call::Undo(_)) && later.into_iter().any(|later| services[later].is_done) {
            return Err(format!("{call:?} while a dependent step is not compensated"));
        }
        let answer = services[step].handle(call);
        if random.chance(0.7) && saga.record_response(call, answer) {
            written.push((call, answer));
        }
    }
    Err(format!("the saga does not terminate: {saga:?}"))
}

fn check(ending: Outcome, services: &[Service]) -> Result<(), String> {
    let is_right = match ending {
        Outcome::Completed => services.iter().all(|service| service.is_done),
        Outcome::Undone => services.iter().all(|service| !service.is_done),
    };
    if is_right { Ok(()) } else { Err(format!("{ending:?}, and {services:?}")) }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 3_000,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_saga_completes_or_is_fully_compensated(case in cases()) {
        let ending = run(&case).map_err(TestCaseError::fail)?;
        prop_assert_eq!(ending == Outcome::Undone, case.refuses.contains(&true));
    }
}

#[test]
fn independent_steps_run_concurrently() {
    let mut saga =
        Saga::new(Plan::new(vec![[].into(), [].into(), [0, 1].into()]).expect("a valid plan"));
    assert_eq!(saga.due(), [Call::Do(0), Call::Do(1)]);
    assert!(saga.record_response(Call::Do(0), Response::Done));
    assert!(
        !saga.record_response(Call::Do(0), Response::Done),
        "a duplicate response changes nothing"
    );
    assert!(saga.record_response(Call::Do(1), Response::Done));
    assert_eq!(saga.due(), [Call::Do(2)]);
    // The last step may have been done. It is compensated first, then the other two concurrently.
    assert!(saga.cancel());
    assert_eq!(saga.due(), [Call::Undo(2)]);
    saga.record_response(Call::Undo(2), Response::Done);
    assert_eq!(saga.due(), [Call::Undo(0), Call::Undo(1)]);
}

#[test]
fn a_completed_saga_cannot_be_cancelled() {
    let mut saga = Saga::new(Plan::parallel(1));
    saga.record_response(Call::Do(0), Response::Done);
    assert!(!saga.cancel());
    assert_eq!(saga.outcome(), Some(Outcome::Completed));
    assert!(Plan::new(vec![[0].into()]).is_err(), "a step cannot wait for itself");
    assert_eq!(Plan::sequential(2), Plan::new(vec![[].into(), [0].into()]).expect("a valid plan"));
}

#[test]
fn reservations_are_all_confirmed_or_all_cancelled() {
    for (decision, expected) in [
        (Decision::Commit, [tcc::Call::Confirm(0), tcc::Call::Confirm(1)]),
        (Decision::Abort, [tcc::Call::Cancel(0), tcc::Call::Cancel(1)]),
    ] {
        let mut transaction = Tcc::default();
        assert_eq!((transaction.enlist(), transaction.enlist()), (Some(0), Some(1)));
        assert_eq!(transaction.due(), []);
        assert_eq!(transaction.decide(decision), decision);
        // The first decision is final, and no participant can enlist after it.
        assert_eq!(transaction.decide(Decision::Commit), decision);
        assert_eq!(transaction.enlist(), None);
        assert_eq!(transaction.due(), expected);
        assert!(transaction.record_ack(expected[0]) && !transaction.record_ack(expected[0]));
        assert!(!transaction.is_complete());
        assert!(transaction.record_ack(expected[1]) && transaction.is_complete());
    }
}

#[cfg(feature = "planted-bugs")]
#[test]
fn every_planted_bug_is_found() {
    use althing_atomic_commit::planted::{Bug, plant};
    use proptest::strategy::ValueTree as _;
    use proptest::test_runner::TestRunner;

    let mut runner = TestRunner::deterministic();
    for bug in [Bug::CompensatesForwards, Bug::SkipsUnknown, Bug::LeavesHalf] {
        let found = (0..3_000).find_map(|_| {
            let case = cases().new_tree(&mut runner).expect("there are cases").current();
            plant(Some(bug));
            let result = run(&case);
            plant(None);
            result.err()
        });
        println!("{bug:?}: {}", found.expect("the bug is detected"));
    }
}
