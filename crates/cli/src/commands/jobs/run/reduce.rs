//! `althing run --reduce`: one command over the output of all tasks.
//!
//! It starts only when that output is whole, so it never prints the sum of a part.

use std::fs::File;
use std::io::Seek as _;

use althing::work::Worker;
use althing_process::Capture;
use althing_process::signals::exit_code;
use rustix::process::Signal;
use tokio::process::Command;

use super::command::own_shell;
use crate::failure::{Failure, Kind};
use crate::outcome::Outcome;
use crate::worker::CommandWorker;

/// With `pipefail`, a pipeline has the code of its last failed command, so SIGPIPE (141) would hide
/// the failure of `gunzip` in `gunzip | sort | head`.
const FIND_HIDDEN_FAILURE: &str = "trap 'set -- $? \"${PIPESTATUS[@]}\"; [ $1 != 141 ] || \
    for code; do [ $code = 0 ] || [ $code = 141 ] || exit $code; done' EXIT; ";

pub(super) async fn reduce(script: &str, mut gathered: &File) -> Result<Outcome, Failure> {
    let CommandWorker { runner, stops, .. } = CommandWorker::new(Worker::new(1))?;
    let run = async {
        gathered.rewind()?;
        let mut command = Command::new(own_shell());
        if own_shell() == "bash" {
            command.args(["-o", "pipefail", "-c", &format!("{FIND_HIDDEN_FAILURE}{script}")]);
        } else {
            command.args(["-c", script]);
        }
        command.stdin(gathered.try_clone()?);
        runner.run_with_own_input(&mut command, [Capture::Inherit; 2], stops.reach(1)).await
    };
    let failure = Failure::new(Kind::Other, "the command of --reduce has failed")
        .hint("correct it, and repeat with --resume");
    // `sort | head` ends the first command with SIGPIPE.
    let successes = [Some(0), Some(exit_code(Signal::PIPE).into())];
    match (run.await, stops.signal()) {
        (_, Some(signal)) => Ok(Outcome::Exit(exit_code(signal))),
        (Ok(finished), _) if successes.contains(&finished.status.code()) => Ok(Outcome::Done),
        (Ok(finished), _) => Err(failure.cause(finished.reason())),
        (Err(error), _) => Err(failure.cause(error)),
    }
}
