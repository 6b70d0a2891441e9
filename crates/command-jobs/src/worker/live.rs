//! The output of the commands that run in this process, for `--line-buffer`.
//!
//! The earliest unprinted task is shown from its start. Any other waits a moment, so that short
//! tasks keep their order.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::time::{Duration, Instant};

use althing_work::jobs::Task;
use parking_lot::Mutex;

use crate::spool::Spool;
use crate::stored::Input;

/// How long a task's lines wait for those of earlier tasks.
const WAIT_FOR_EARLIER_TASKS: Duration = Duration::from_secs(1);
/// Maximum number of bytes that one poll takes from a stream. A longer line waits for its result.
const POLL_BYTES_MAX: u64 = 1 << 20;

/// The running tasks, and the finished ones of which a part is printed, by index.
pub struct Live {
    tasks: Mutex<BTreeMap<u64, ShownCommand>>,
    /// Whether every task waits for the earlier ones.
    keeps_order: bool,
}

struct ShownCommand {
    input: Input,
    token: u64,
    began: Instant,
    /// `None` once the command has ended and its lines are printed.
    spools: Option<[Spool; 2]>,
    printed: [u64; 2],
    has_ended: bool,
}

/// Whole lines of a task's standard output and standard error.
pub struct Lines {
    pub index: u64,
    pub input: Input,
    pub streams: [Vec<u8>; 2],
}

impl Live {
    pub fn new(keeps_order: bool) -> Self {
        Self { tasks: Mutex::default(), keeps_order }
    }

    /// Shows a command until the result is dropped.
    pub(super) fn show(&self, task: &Task<Input>, spools: [Spool; 2]) -> impl Send + '_ {
        let input = task.input.clone();
        let token = task.token.number();
        let began = Instant::now();
        let shown = ShownCommand {
            input,
            token,
            began,
            spools: Some(spools),
            printed: [0; 2],
            has_ended: false,
        };
        self.tasks.lock().insert(task.index, shown);

        scopeguard::guard(task.index, |index| {
            let mut tasks = self.tasks.lock();
            match tasks.get_mut(&index) {
                Some(it) if it.printed != [0; 2] || self.may_print_early(it) => it.has_ended = true,
                _ => drop(tasks.remove(&index)),
            }
        })
    }

    /// Takes the lines that are due. `next` is the index of the earliest unprinted task.
    pub fn take_lines(&self, next: u64) -> Vec<Lines> {
        let mut tasks = self.tasks.lock();
        let mut all = Vec::new();

        for (index, shown) in
            tasks.iter_mut().filter(|(index, shown)| **index == next || self.may_print_early(shown))
        {
            let Some(spools) = &shown.spools else { continue };
            let streams = [0, 1].map(|stream| {
                let mut lines = Vec::new();
                let printed = &mut shown.printed[stream];
                // After an error, the result has the rest.
                let _ =
                    spools[stream].read_from(*printed).take(POLL_BYTES_MAX).read_to_end(&mut lines);
                lines.truncate(
                    lines.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1),
                );
                *printed += lines.len() as u64;
                lines
            });

            if streams.iter().any(|lines| !lines.is_empty()) {
                all.push(Lines { index: *index, input: shown.input.clone(), streams });
            } else if shown.has_ended {
                shown.spools = None;
            }
        }
        all
    }

    /// Forgets a task. Returns how many bytes of each stream of its result are printed.
    pub fn finish(&self, index: u64, token: u64) -> [u64; 2] {
        let shown = self.tasks.lock().remove(&index);
        shown.filter(|shown| shown.token == token).map_or([0; 2], |shown| shown.printed)
    }

    fn may_print_early(&self, shown: &ShownCommand) -> bool {
        !self.keeps_order && shown.began.elapsed() > WAIT_FOR_EARLIER_TASKS
    }
}
