//! Makes the same random calls on an engine and on `mem:`, and compares the replies.
//!
//! `crates/world` proves the library on `mem:`, so that proof holds for an engine that equals it.

use std::fmt::{Debug, Write as _};
use std::ops::Range;

use althing::{Althing, Error};
use althing_testbed::is_soak;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

/// What a caller has learned, without what differs between engines, such as tokens and times.
pub(crate) type Reply = Vec<String>;

/// One of the two callers. A call names earlier replies by their numbers.
pub(crate) trait Caller {
    type Call: Debug;

    /// Returns a call that the engine supports.
    fn draw(&self, dice: &mut Dice) -> Self::Call;

    /// `expected` is the model's reply, for which the caller of a broker waits.
    async fn call(&mut self, call: &Self::Call, expected: Option<&Reply>) -> Result<Reply, Error>;
}

/// Returns the seeds of a run, or the one in `ALTHING_SEED`.
pub(crate) fn seeds(count: u64) -> Range<u64> {
    match std::env::var("ALTHING_SEED").map(|text| text.parse().expect("a number")) {
        Ok(seed) => seed..seed + 1,
        Err(_) => 0..if is_soak() { 5 * count } else { count },
    }
}

/// Returns an empty store.
pub(crate) async fn open() -> Althing {
    crate::connect(&format!("mem:model-{}", rand::random::<u64>())).await
}

pub(crate) async fn compare<C: Caller>(seed: u64, calls: u32, engine: &mut C, model: &mut C) {
    let mut dice = Dice(SmallRng::seed_from_u64(seed));
    let mut history = String::new();
    for _ in 0..calls {
        let call = engine.draw(&mut dice);
        let expected = model.call(&call, None).await.unwrap_or_else(|error| line(error.kind()));
        let result = engine.call(&call, Some(&expected)).await;
        let found = result.clone().unwrap_or_else(|error| line(error.kind()));

        assert!(
            found == expected,
            "seed {seed}:\n{history}{call:?}\n  the model: {expected:?}\n  the engine: {result:?}"
        );
        let _ = writeln!(history, "{call:?} -> {found:?}");
    }
}

/// Returns a reply of one line.
pub(crate) fn line(value: impl Debug) -> Reply {
    vec![format!("{value:?}")]
}

pub(crate) struct Dice(SmallRng);

impl Dice {
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.0.random_range(0..bound)
    }

    pub(crate) fn percent(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }

    pub(crate) fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }

    /// Returns one of the last `among` of `count` numbers.
    pub(crate) fn recent(&mut self, count: usize, among: usize) -> Option<usize> {
        (count > 0).then(|| count - 1 - self.below(among.min(count)))
    }
}
