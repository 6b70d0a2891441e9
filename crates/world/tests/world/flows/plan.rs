//! The tasks and flows of a seed, and the values that their steps must get.

use std::sync::LazyLock;
use std::time::Duration;

use althing::tasks::{Flow, Step, Task, Tasks};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::mix::{Dice, Switch};
use crate::world::{self, has};

pub(super) static PLANS: LazyLock<Vec<Plan>> = LazyLock::new(|| {
    let count = world::dice("submissions").between(1, 4) as usize;
    (0..count).map(Plan::draw).collect()
});

/// Returns what [`result_of`] says.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Compute {
    pub(super) input: Value,
    pub(super) submission: usize,
    pub(super) step: usize,
}

impl Task for Compute {
    const NAME: &str = "compute";
}

/// The callback for the failure of a flow.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Alert {
    pub(super) reason: String,
    pub(super) submission: usize,
}

impl Task for Alert {
    const NAME: &str = "alert";
}

/// One submission.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) number: usize,
    pub(super) id: String,
    /// `None` for a single task.
    shape: Option<Shape>,
    pub(super) steps: Vec<StepPlan>,
    pub(super) result: Value,
}

#[derive(Debug)]
enum Shape {
    Step(usize),
    Chain(Vec<Self>),
    Group(Vec<Self>),
}

#[derive(Debug)]
pub(super) struct StepPlan {
    /// It is `null` in the first stage.
    pub(super) input: Value,
    pub(super) work_time: Duration,
    pub(super) expires_in: Option<Duration>,
    /// What its first attempts do in place of a success, and how many of them.
    pub(super) mishap: Option<(Switch, u32)>,
}

/// A large result takes other keys than a small one.
pub(super) fn result_of(step: usize, input: &Value) -> Value {
    let size = input.to_string().len();
    let padding = if has(Switch::LargeResults) && step.is_multiple_of(3) {
        "x".repeat(5000)
    } else {
        String::new()
    };
    let first = input.get("step").or_else(|| input.get(0)?.get("step"));
    json!({ "step": step, "after": first, "size": size, "padding": padding })
}

impl Plan {
    fn draw(number: usize) -> Self {
        let mut dice = world::dice(&format!("submission {number}"));
        let id = format!("order-{number}");
        let mut plan = Self { number, id, shape: None, steps: Vec::new(), result: Value::Null };

        let depth = if dice.percent(35) { 0 } else { dice.between(1, 3) };
        let (shape, result) = plan.draw_shape(&mut dice, depth, Value::Null);
        Self { shape: (depth > 0).then_some(shape), result, ..plan }
    }

    /// Returns `None` for a single task.
    pub(super) fn flow(&self, tasks: &Tasks) -> Option<Flow> {
        let alert = tasks.step::<Alert>().with("submission", &self.number);
        Some(self.part(tasks, self.shape.as_ref()?).id(&self.id).on_failure(alert))
    }

    pub(super) const fn is_flow(&self) -> bool {
        self.shape.is_some()
    }

    pub(super) const fn first_task(&self, step: usize) -> Compute {
        Compute { input: Value::Null, submission: self.number, step }
    }

    /// Also returns the result of the shape.
    fn draw_shape(&mut self, dice: &mut Dice, depth: u32, input: Value) -> (Shape, Value) {
        if depth == 0 || self.steps.len() > 8 {
            let step = self.steps.len();
            let result = result_of(step, &input);
            self.steps.push(StepPlan::draw(self.number, step, input));
            return (Shape::Step(step), result);
        }

        let is_group = has(Switch::Groups) && dice.percent(55);
        let mut parts = Vec::new();
        let mut results = Vec::new();
        for _ in 0..dice.between(2, 3) {
            let own_input = results.last().filter(|_| !is_group).unwrap_or(&input).clone();
            let own_depth = dice.between(0, depth - 1);
            let (part, result) = self.draw_shape(dice, own_depth, own_input);
            parts.push(part);
            results.push(result);
        }

        if is_group {
            world::meet(Switch::Groups);
            return (Shape::Group(parts), results.into());
        }
        (Shape::Chain(parts), results.pop().expect("a chain has parts"))
    }

    fn part(&self, tasks: &Tasks, shape: &Shape) -> Flow {
        match shape {
            Shape::Step(step) => self.step(tasks, *step).into(),
            Shape::Chain(parts) => Flow::chain(parts.iter().map(|part| self.part(tasks, part))),
            Shape::Group(parts) => Flow::group(parts.iter().map(|part| self.part(tasks, part))),
        }
    }

    fn step(&self, tasks: &Tasks, index: usize) -> Step {
        let StepPlan { input, expires_in, .. } = &self.steps[index];
        let step = match input {
            Value::Null => tasks.call(&self.first_task(index)),
            _ => tasks.step::<Compute>().with("submission", &self.number).with("step", &index),
        };
        expires_in.iter().copied().fold(step, Step::expires_in)
    }
}

impl StepPlan {
    fn draw(submission: usize, step: usize, input: Value) -> Self {
        let if_on = |switch: Switch, percent| {
            let mut dice = world::dice(&format!("{switch:?} of step {submission}.{step}"));
            (has(switch) && dice.percent(percent)).then_some(dice)
        };
        let mishap = [Switch::RejectedTasks, Switch::RetriedTasks]
            .into_iter()
            .find_map(|mishap| if_on(mishap, 20).map(|mut dice| (mishap, dice.between(1, 3))));

        Self {
            input,
            work_time: world::dice(&format!("step {submission}.{step}")).millis(0, 900),
            expires_in: if_on(Switch::ExpiringTasks, 25).map(|mut dice| dice.millis(1, 800)),
            mishap,
        }
    }
}
