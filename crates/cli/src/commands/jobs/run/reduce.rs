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

/// Gives each program among its arguments a function that takes SIGPIPE, 141, for success. With
/// `pipefail` alone, `sort | head` would count as failed, also before `&&` and after `if`. It is
/// one line, so that the lines of the user's script keep their numbers.
const EXCUSE_PROGRAMS: &str = concat!(
    r#"for althing_word; do [ "$(type -t "$althing_word")" = file ] && "#,
    r#"eval "function $althing_word { command $althing_word \"\$@\" || "#,
    r#"{ set -- \$?; [ \$1 = 141 ] || return \$1; }; }"; "#,
    "done; set --; ",
);

/// Does so for the builtins that write, whose SIGPIPE kills the subshell of their loop. With the
/// trap they would complain of the pipe, so they say only why they have failed otherwise.
const EXCUSE_BUILTINS: &str = concat!(
    r#"althing_write() { [ "${BASHPID-}" = $$ ] || trap 'exit 0' PIPE; "#,
    r#"builtin "$@" 2>/dev/null && return; "#,
    r#"builtin "$@" >/dev/null && builtin echo "$1: write error" >&2; return 1; }; "#,
    r#"echo() { althing_write echo "$@"; }; printf() { althing_write printf "$@"; }; "#,
);

pub(super) async fn reduce(script: &str, mut gathered: &File) -> Result<Outcome, Failure> {
    let CommandWorker { runner, stops, .. } = CommandWorker::new(Worker::new(1))?;
    let run = async {
        gathered.rewind()?;
        let mut command = Command::new(own_shell());
        if own_shell() == "bash" {
            let excused = format!("{EXCUSE_PROGRAMS}{EXCUSE_BUILTINS}{script}");
            command.args(["-o", "pipefail", "-c", &excused, "bash"]);
            command.args(possible_programs(script));
        } else {
            command.args(["-c", script]);
        }
        command.stdin(gathered.try_clone()?);
        runner.run_with_own_input(&mut command, [Capture::Inherit; 2], stops.reach(1)).await
    };
    let failure = Failure::new(Kind::Other, "the command of --reduce has failed")
        .hint("correct it, and repeat with --resume");
    match (run.await, stops.signal()) {
        (_, Some(signal)) => Ok(Outcome::Exit(exit_code(signal))),
        (Ok(finished), _) if is_success(finished.status.code(), script) => Ok(Outcome::Done),
        (Ok(finished), _) => Err(failure.cause(finished.reason())),
        (Err(error), _) => Err(failure.cause(error)),
    }
}

/// Returns the words that could name a program. None has a character that a shell interprets.
fn possible_programs(script: &str) -> impl Iterator<Item = &str> {
    let is_plain = |character: char| character.is_alphanumeric() || "_./+-".contains(character);
    let words = script.split(move |character| !is_plain(character));
    words.filter(|word| !word.is_empty() && !word.starts_with('-'))
}

/// A program that the script does not name still ends with SIGPIPE, which skips one after `&&`.
fn is_success(code: Option<i32>, script: &str) -> bool {
    let is_cut_off = code == Some(exit_code(Signal::PIPE).into());
    let may_have_skipped = script.split_once('|').is_some_and(|(_, rest)| rest.contains("&&"));
    code == Some(0) || is_cut_off && !may_have_skipped
}
