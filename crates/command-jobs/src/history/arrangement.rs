//! Finds the task for each input of a line, and makes the submission that adds the new ones.

use std::time::Duration;

use althing_macros::compile_once;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::{History, Order, State, Task, encode};
use crate::Invalid;
use crate::inputs::Inputs;
use crate::stored::{Input, input_text};

/// How long the next input, and all inputs together, may take once the job could start. The wait
/// only lets the results come in the order of the line.
const READ_AHEAD_TIME: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(2));
/// The number of new inputs that can come before the stored ones have.
const NEW_INPUTS_AHEAD_MAX: usize = 1_000_000;

/// The stored tasks whose inputs a line must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequiredTasks {
    Nothing,
    /// Those without a result, because a user who has removed an input does not expect it to run.
    Unfinished,
    /// All of them. With batches, a line could otherwise put the inputs of a done task into another
    /// batch.
    All,
}

impl RequiredTasks {
    pub(super) fn includes(self, task: &Task) -> bool {
        match self {
            Self::Nothing => false,
            Self::Unfinished => task.state == State::Unfinished,
            Self::All => task.state != State::Retired,
        }
    }
}

impl History {
    /// Returns the stored inputs followed by the new ones of `line`, and the order of the results.
    /// With `keeps_absent`, the order also has the tasks of an interrupted job that the line lacks.
    #[compile_once]
    pub async fn merge_inputs(
        self,
        line: Inputs,
        demand: RequiredTasks,
        keeps_absent: bool,
    ) -> Result<(Inputs, Order), Invalid> {
        let mut line = line.fuse().boxed();
        let lists_done = keeps_absent && !self.has_finished;
        let mut matcher = InputMatcher::new(self, demand);
        let (indices, new) = matcher.index_first_inputs(&mut line).await?;
        matcher.check_required_tasks()?;

        // A command such as `gzip` takes its input away, so the line of an interrupted job lacks
        // the first tasks.
        let (sender, order) = Order::channel();
        let stored = matcher.tasks.len() as u64;
        let last = indices.iter().copied().filter(|index| *index < stored).max().unwrap_or(0);
        let mut lister =
            ResultOrder { is_listed: vec![false; stored as usize], matcher, lists_done, sender };
        lister.enqueue_absent(last);
        indices.into_iter().for_each(|index| lister.enqueue(index));

        let state = (lister, 0, new.into_iter(), line);
        let inputs = stream::try_unfold(state, |(mut lister, at, mut new, mut line)| async move {
            let known = lister.matcher.tasks.get(at).map(Task::decode).or_else(|| new.next());
            let input = match known {
                Some(input) => Some(input),
                None => lister.next_new_input(&mut line).await?,
            };
            Ok(input.map(|input| (input, (lister, at + 1, new, line))))
        });
        Ok((inputs.boxed(), order))
    }
}

struct InputMatcher {
    name: String,
    tasks: Vec<Task>,
    has_finished: bool,
    demand: RequiredTasks,
    /// The indices of the tasks that count, sorted by their inputs.
    sorted: Vec<usize>,
    /// How often the line has had an input, at its first position in `sorted`.
    repeats: Vec<usize>,
    is_in_line: Vec<bool>,
    /// The number of demanded tasks that the line has not had.
    lacking: usize,
    next_index: u64,
}

impl InputMatcher {
    fn new(History { name, tasks, has_finished, .. }: History, demand: RequiredTasks) -> Self {
        let mut sorted =
            Vec::from_iter((0..tasks.len()).filter(|at| tasks[*at].state != State::Retired));
        sorted.sort_by_key(|index| &tasks[*index].input);
        Self {
            name,
            has_finished,
            demand,
            sorted,
            repeats: vec![0; tasks.len()],
            is_in_line: vec![false; tasks.len()],
            lacking: tasks.iter().filter(|task| demand.includes(task)).count(),
            next_index: tasks.len() as u64,
            tasks,
        }
    }

    /// Returns the indices of the first inputs, and those inputs that are new.
    async fn index_first_inputs(
        &mut self,
        line: &mut Inputs,
    ) -> Result<(Vec<u64>, Vec<Input>), Invalid> {
        let mut indices = Vec::new();
        let mut new = Vec::new();
        let deadline = Instant::now() + READ_AHEAD_TIME.1;

        while new.len() < NEW_INPUTS_AHEAD_MAX {
            let now = Instant::now();
            let input = match self.lacking {
                1.. => line.try_next().await?,
                0 if self.has_finished || now > deadline => None,
                0 => timeout_at(now + READ_AHEAD_TIME.0, line.try_next())
                    .await
                    .unwrap_or(Ok(None))?,
            };
            let Some(input) = input else { break };

            let index = self.assign_task_index(&input);
            indices.push(index);
            new.extend(self.is_new(index).then_some(input));
        }
        Ok((indices, new))
    }

    /// An input that comes several times is as many tasks.
    fn assign_task_index(&mut self, input: &Input) -> u64 {
        let json = encode(input);
        let first = self.sorted.partition_point(|index| *self.tasks[*index].input < *json);
        let next = self.repeats.get(first).and_then(|repeats| self.sorted.get(first + repeats));
        let Some(&index) = next.filter(|index| *self.tasks[**index].input == *json) else {
            self.next_index += 1;
            return self.next_index - 1;
        };

        self.repeats[first] += 1;
        self.is_in_line[index] = true;
        self.lacking -= usize::from(self.demand.includes(&self.tasks[index]));
        index as u64
    }

    const fn is_new(&self, index: u64) -> bool {
        index >= self.tasks.len() as u64
    }

    fn check_required_tasks(&self) -> Result<(), Invalid> {
        let mut tasks = self.tasks.iter().zip(&self.is_in_line);
        let lacking = tasks.find(|(task, is_in_line)| !**is_in_line && self.demand.includes(task));
        let Some((task, _)) = lacking else { return Ok(()) };

        let (what, hint) = match self.demand {
            RequiredTasks::All => ("batches", "use another name, or --replace to delete that job"),
            _ => ("unfinished inputs", "--resume goes on with them too, and --replace starts anew"),
        };
        let example = input_text(&task.decode());
        Err(Invalid::new(format!("the job `{}` has {what} that this line lacks", self.name))
            .cause(format!("it lacks {}, such as `{example}`", self.lacking))
            .hint(hint))
    }
}

/// Gives each task its place among the results.
struct ResultOrder {
    matcher: InputMatcher,
    is_listed: Vec<bool>,
    /// Whether a task that is done is listed although the line lacks it.
    lists_done: bool,
    sender: mpsc::UnboundedSender<u64>,
}

impl ResultOrder {
    async fn next_new_input(&mut self, line: &mut Inputs) -> Result<Option<Input>, Invalid> {
        while let Some(input) = line.try_next().await? {
            let index = self.matcher.assign_task_index(&input);
            self.enqueue(index);
            if self.matcher.is_new(index) {
                return Ok(Some(input));
            }
        }
        self.enqueue_absent(self.is_listed.len() as u64);
        Ok(None)
    }

    fn enqueue(&mut self, index: u64) {
        let is_listed = self.is_listed.get_mut(index as usize);
        if !is_listed.is_some_and(|is_listed| std::mem::replace(is_listed, true)) {
            // With `--detach`, nobody reads the results.
            let _ = self.sender.send(index);
        }
    }

    /// Lists the tasks before `end` that are not in the line, and yet belong to this run.
    fn enqueue_absent(&mut self, end: u64) {
        for index in 0..end as usize {
            let InputMatcher { tasks, is_in_line, .. } = &self.matcher;
            let state = tasks[index].state;
            let is_over = state == State::Retired || !self.lists_done && state == State::Done;
            if !is_in_line[index] && !is_over {
                self.enqueue(index as u64);
            }
        }
    }
}
