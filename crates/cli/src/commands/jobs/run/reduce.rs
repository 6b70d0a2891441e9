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

/// Looks behind the code of SIGPIPE, 141, with which `pipefail` ends `sort | head`. It is one line,
/// so that the lines of the user's script keep their numbers.
const FIND_HIDDEN_FAILURE: &str = concat!(
    // This trap passes over a pipeline before `&&`.
    "trap 'althing_ends_list=1' ERR; ",
    r#"trap 'set -- $? "${PIPESTATUS[@]}"; if [ $1 = 141 ]; then "#,
    // A pipeline has the code of its last failed command, which hides that of an earlier one.
    "for code; do [ $code = 0 ] || [ $code = 141 ] || exit $code; done; ",
    r#"[ "${althing_ends_list-}" ] || { "#,
    r#"echo "SIGPIPE has skipped what follows &&; write ; in its place" >&2; exit 1; }; "#,
    "fi' EXIT; ",
);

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
