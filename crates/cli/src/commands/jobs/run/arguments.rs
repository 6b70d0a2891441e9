//! The options of `althing run`, and what to write for those of GNU parallel that it lacks.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::num::NonZero;
use std::path::PathBuf;
use std::time::Duration;

use althing::jobs::{Halt, HaltOn, Threshold, is_job_name};
use althing_command_jobs::inputs::is_list_marker;
use althing_command_jobs::needs::is_command;
use althing_text::quantities;
use clap::builder::NonEmptyStringValueParser;
use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Args};

use super::block_arguments::BlockArguments;
use super::file_arguments::FileArguments;
use super::input_arguments::InputArguments;
use super::pool_arguments::PoolArguments;
use crate::commands::jobs::machine::MachineArguments;
use crate::duration;
use crate::monitoring::MetricsArguments;
use crate::peer::SelectionArguments;

/// The options that the help shows first, by their long names.
const USUAL: [&str; 15] = [
    "slots",
    "dry-run",
    "null",
    "colsep",
    "tag",
    "line-buffer",
    "attempts",
    "time-limit",
    "halt",
    "resume-failed",
    "replace",
    "sshlogin",
    "trc",
    "pipe",
    "reduce",
];

/// Options of GNU parallel, and what does their work.
const ADVICE: [(&str, &str); 18] = [
    ("--cat --fifo", "with --pipe, pass /dev/stdin, or write 'cat > part.{#} && TOOL part.{#}'"),
    ("--round-robin --round --tee", "write --pipepart --block -1 for one block for each slot"),
    (
        "--regexp --remove-rec-sep --rrs",
        "--recstart and --recend take text, which stays in the block",
    ),
    ("--onall --nonall", "write `-- ssh {} COMMAND ::: HOSTS`"),
    ("--sshdelay", "each host gets only one connection; --delay spaces the commands"),
    ("--hostgroups --hgrp", "run one job for each group, or state --cores, --gpus or --memory"),
    ("-t", "write -v, or --dry-run"),
    ("--trim", r"write {= s/^\s+//; s/\s+$// =} for the input; --colsep trims each column"),
    ("--shuf", "pipe the inputs through `shuf`"),
    ("-l --max-lines --xargs", "write -n COUNT, or -m for as many inputs as fit"),
    ("--nice", "start the command with `nice -n 10`"),
    (
        "--workdir --wd",
        "change to that folder first, or write 'cd FOLDER && COMMAND'; with --transfer or \
         --return, each task has its own folder in --tmpdir",
    ),
    (
        "--load --memfree --memsuspend --noswap --limit",
        "set the number of commands with -j, or write --memory SIZE",
    ),
    ("--files --outputasfiles", "write --results FOLDER"),
    ("--compress", "leave it out: little output waits in TMPDIR"),
    ("--retry-failed", "repeat the whole line with --resume-failed"),
    (
        "-i --rpl --er --bnr --dnr --bner --seqreplace",
        "write -I TEXT, or a substitution: {= s/a/b/ =}",
    ),
    ("--sem --semaphore --fg --bg --id --wait", "write --detach, or use `althing lock`"),
];

/// An option replaces an earlier one, as in GNU parallel. A second one of these can as well mean
/// "both", so it is refused, with this advice.
const AMBIGUOUS_TWICE: [(&str, &str); 4] = [
    ("after", "a job waits for one job, so make the earlier work one job, or a chain of jobs"),
    ("reduce", "join the commands with |"),
    ("setup", "join the commands with &&"),
    ("sbatch", "put all options of sbatch into one"),
];

/// Arguments of `althing run`.
#[derive(Args, Debug)]
#[command(
    args_override_self = true,
    after_help = "\
The inputs are the lines of standard input, the words after :::, or the lines of the files after
::::. Several lists give every combination, and :::+ pairs a list with the one before it.

In the command, {} is the input, {.} and {..} the input without one or two extensions, {/} its file
name, {/.} that without extension, {//} its folder, {2} a column or list, {= s/a/b/ =} the edited
input, {#} the task's number and {%} the slot. Without any, the input is appended. A command in one
quoted word runs in bash, where an input is one word of data, whatever it contains. Without a
command, each input is one.

Results appear in the order of the inputs. Exits with 1 if a task failed. After Ctrl-C or a crash,
the same line continues. A job without a name is forgotten once it has succeeded. A named job keeps
its results, and its line then runs what is new, changed or missing. Anyone who can write to the
engine can make its workers run commands.

Examples:
  althing run gzip -k {} ::: *.log
  find . -name '*.iso' | althing run -- md5sum
  althing run thumbs -- convert {} -resize 200 out/{/} ::: photos/*.png
  althing run --csv --header : align {reads} -o {id}.bam < samples.csv
  althing run -S h1,h2,h3,h4 --trc {}.gz gzip -k {} ::: in/*
  althing run --pipepart -a access.log --reduce 'sort | uniq -c' cut -f1"
)]
#[command(mut_group("SelectionArguments", |group| group.requires("send")))]
#[command(mut_args(place_in_help), mut_args(keep_ambiguous_values))]
pub(crate) struct RunArguments {
    /// Name of the job, if `--` follows. Without both, the first word starts the command
    #[arg(value_parser = parse_name)]
    pub(crate) name: Option<String>,
    /// Print the commands, and run nothing
    #[arg(long, alias = "dryrun")]
    pub(super) dry_run: bool,
    /// Submit the inputs and exit; `althing work` runs them
    #[arg(long, requires = "name", conflicts_with_all = ["joblog", "results"])]
    pub(super) detach: bool,
    /// Delete an existing job of this name with its results
    #[arg(long)]
    pub(super) replace: bool,
    /// Expect an existing job, and print its results without a warning
    #[arg(long, conflicts_with = "replace")]
    pub(super) resume: bool,
    /// Like --resume, and run its failed tasks again
    #[arg(long, conflicts_with = "replace")]
    pub(super) resume_failed: bool,
    /// Also run the further files that have appeared while the job ran, and so may be its results
    #[arg(long)]
    pub(super) add_new: bool,
    /// Stop early: now or soon, then fail, success or done, as in `soon,fail=3` or `now,done=10%`
    #[arg(long, alias = "halt-on-error", value_name = "WHEN", value_parser = parse_halt)]
    pub(super) halt: Option<HaltOption>,
    /// Start only when all tasks of this job have succeeded
    #[arg(long, value_name = "JOB")]
    pub(super) after: Option<String>,
    /// Run inputs with the same key on the same machine; KEY has replacement strings, as in {//}
    #[arg(long, value_name = "KEY")]
    pub(super) sticky: Option<OsString>,
    /// Bring this folder to each worker, and run the tasks in it; files, or several paths, are put
    /// side by side
    #[arg(long, value_name = "PATH")]
    pub(super) send: Vec<PathBuf>,
    #[command(flatten)]
    pub(super) metrics: MetricsArguments,
    #[command(flatten)]
    pub(super) selection: SelectionArguments,
    /// Time until the tasks of a dead worker start elsewhere
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = duration::parse)]
    pub(super) lease: Duration,
    /// How long each result is kept
    #[arg(long, value_name = "TIME", default_value = "7d", value_parser = duration::parse)]
    pub(super) retention: Duration,
    #[command(flatten)]
    pub(super) machine: MachineArguments,
    /// Command and its arguments, then the lists
    #[arg(last = true)]
    pub(super) command: Vec<OsString>,
    #[command(flatten)]
    pub(super) inputs: InputArguments,
    #[command(flatten)]
    pub(super) blocks: BlockArguments,
    #[command(flatten)]
    pub(super) tasks: TaskArguments,
    #[command(flatten)]
    pub(super) pool: PoolArguments,
    #[command(flatten)]
    pub(super) files: FileArguments,
    #[command(flatten)]
    pub(super) output: OutputArguments,
}

impl RunArguments {
    pub(super) const fn is_resuming(&self) -> bool {
        self.resume || self.resume_failed
    }

    /// Blocks are no commands, so in `run --pipe sort -r` the lone word is no name.
    pub(crate) fn has_filter_as_name(&self) -> bool {
        let lacks_filter = self.blocks.splits() && !self.has_command();
        lacks_filter && self.name.as_ref().is_some_and(|word| is_command(word.as_bytes()))
    }

    /// Returns whether a command precedes the lists. Otherwise each input is one.
    pub(super) fn has_command(&self) -> bool {
        self.command.first().is_some_and(|word| !is_list_marker(word.as_encoded_bytes()))
    }
}

/// The options that say how each command is built and run.
#[derive(Args, Debug)]
#[command(next_help_heading = "Commands")]
pub(super) struct TaskArguments {
    /// Pass each word as it is, also one that looks like shell code
    #[arg(short, long)]
    pub(super) quote: bool,
    /// Write this instead of {}
    #[arg(short = 'I', value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    pub(super) replace_string: Option<String>,
    /// Also replace {+/}, {+.}, {%END}, {#START} and {/OLD/NEW}
    #[arg(long)]
    pub(super) plus: bool,
    /// Give this variable to all workers, through the engine; can be repeated
    #[arg(long, value_name = "NAME[=VALUE]")]
    pub(super) env: Vec<String>,
    /// Fail a command after this time: SIGTERM, and SIGKILL 3 seconds later
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(super) time_limit: Option<Duration>,
    /// Run a failing command up to this many times in all, on another machine if there is one
    #[arg(long, alias = "retries", value_name = "COUNT")]
    pub(super) attempts: Option<NonZero<u32>>,
    /// Least time between the starts of two commands on one worker
    #[arg(long, value_name = "TIME", value_parser = parse_delay)]
    pub(super) delay: Option<Duration>,
    /// Cores that each command needs; it gets their number in OMP_NUM_THREADS
    #[arg(long, alias = "cpus", value_name = "COUNT")]
    pub(super) cores: Option<NonZero<u32>>,
    /// GPUs that each command needs; it gets them in CUDA_VISIBLE_DEVICES
    #[arg(long, value_name = "COUNT")]
    pub(super) gpus: Option<u32>,
    /// Memory that each command needs, as in 4G
    #[arg(long, alias = "mem", value_name = "SIZE", value_parser = quantities::parse_memory)]
    pub(super) memory: Option<u64>,
}

/// The options that say how results are shown.
#[derive(Args, Debug)]
#[command(next_help_heading = "Output")]
pub(super) struct OutputArguments {
    /// Start each line with the input and a tab
    #[arg(long)]
    pub(super) tag: bool,
    /// Like --tag, with this text; it can have replacement strings
    #[arg(long, alias = "tag-string", value_name = "TEXT")]
    pub(super) tagstring: Option<String>,
    /// Print each command before its output, name the store, and log each step
    // These two have the names of global options, and so replace them and set their values.
    #[arg(short, long, action = ArgAction::Count)]
    pub(super) verbose: u8,
    /// Print only results and errors; -q is --quote here, as in GNU parallel
    #[arg(long)]
    quiet: bool,
    /// Print the lines of this machine's commands while they run
    #[arg(long, short_alias = 'u', aliases = ["lb", "linebuffer", "ungroup"])]
    #[arg(conflicts_with = "results")]
    pub(super) line_buffer: bool,
    /// Never mix the output of tasks; that is the default without --line-buffer
    #[arg(short, long)]
    pub(super) keep_order: bool,
    /// Write the output to FOLDER/1/INPUT/stdout and stderr, or to a path with replacement strings
    #[arg(long, alias = "res", value_name = "FOLDER")]
    pub(super) results: Option<OsString>,
    /// When all tasks have succeeded, pass their output to this shell command, and print its output
    #[arg(long, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new())]
    #[arg(conflicts_with_all = ["detach", "line_buffer"])]
    pub(super) reduce: Option<String>,
    /// Write a line for each task, in GNU parallel's format; +FILE appends, and - prints it
    #[arg(long, value_name = "FILE")]
    pub(super) joblog: Option<PathBuf>,
    /// Show progress also if standard error is no terminal
    #[arg(long, aliases = ["eta", "progress"], overrides_with = "bar")]
    pub(super) bar: bool,
    /// These options of GNU parallel change nothing here
    #[arg(long, hide = true, aliases = ["will-cite", "no-notice", "gnu", "plain"])]
    #[arg(short_alias = 'M', aliases = ["controlmaster", "filter-hosts"])]
    #[arg(overrides_with = "group")]
    group: bool,
}

/// The value of `--halt`, which is `None` for `never`.
#[derive(Clone, Copy, Debug)]
pub(super) struct HaltOption(pub(super) Option<Halt>);

/// Returns what to write instead of a word that `althing run` does not accept.
pub(crate) fn advice_for(word: &str, similar_option: Option<String>) -> String {
    let advice = ADVICE.iter().find(|(options, _)| options.split(' ').any(|it| it == word));
    match (advice, similar_option) {
        (Some((_, advice)), _) => (*advice).to_owned(),
        (None, Some(option)) => format!("did you mean `{option}`?"),
        _ if word.starts_with('-') => "`althing run --help` lists the options".to_owned(),
        _ => "write `althing run [NAME] OPTIONS -- COMMAND ::: INPUTS`".to_owned(),
    }
}

/// Refuses a line of `althing run` from which the parser would drop a step.
pub(crate) fn refuse_dropped_values(matches: &ArgMatches) -> Result<(), clap::Error> {
    for (name, advice) in AMBIGUOUS_TWICE {
        let values = BTreeSet::from_iter(matches.get_raw(name).into_iter().flatten());
        if values.len() > 1 {
            let message = format!("--{name} is given more than once; {advice}\n");
            return Err(clap::Error::raw(ErrorKind::ArgumentConflict, message));
        }
    }
    Ok(())
}

fn keep_ambiguous_values(argument: Arg) -> Arg {
    let is_ambiguous = AMBIGUOUS_TWICE.iter().any(|(name, _)| argument.get_id() == name);
    if is_ambiguous { argument.action(ArgAction::Append) } else { argument }
}

fn place_in_help(argument: Arg) -> Arg {
    match USUAL.iter().position(|usual| argument.get_long() == Some(usual)) {
        Some(place) => argument.help_heading(None).display_order(place),
        None if argument.is_positional() || argument.get_help_heading().is_some() => argument,
        None => argument.help_heading("The job and its worker"),
    }
}

fn parse_name(text: &str) -> Result<String, &'static str> {
    let expected = "a job's name has 1 to 60 ASCII letters, digits, `-`, `_` and `.`";
    is_job_name(text).then(|| text.to_owned()).ok_or(expected)
}

fn parse_delay(text: &str) -> Result<Duration, String> {
    if text == "0" { Ok(Duration::ZERO) } else { duration::parse(text) }
}

fn parse_halt(text: &str) -> Result<HaltOption, &'static str> {
    const EXPECTED: &str = "expected `never`, or as in `soon,fail=3` or `now,success=10%`";
    let text = crate::input::normalize(text);
    let (when, condition) = match &*text {
        "never" | "0" => return Ok(HaltOption(None)),
        "1" => ("soon", "fail=1"),
        "2" => ("now", "fail=1"),
        other => other.split_once(',').ok_or(EXPECTED)?,
    };
    let (on, count) = condition.trim().split_once('=').ok_or(EXPECTED)?;
    let threshold = match count.strip_suffix('%') {
        Some(percent) => {
            percent.parse().ok().filter(|it| (1..=100).contains(it)).map(Threshold::Percent)
        }
        None => count.parse().ok().filter(|it| *it > 0).map(Threshold::Count),
    };
    let on = match on {
        "fail" => HaltOn::Failure,
        "success" => HaltOn::Success,
        "done" => HaltOn::Either,
        _ => return Err(EXPECTED),
    };
    let is_immediate = ["soon", "now"].iter().position(|it| *it == when).ok_or(EXPECTED)? == 1;
    Ok(HaltOption(Some(Halt { on, threshold: threshold.ok_or(EXPECTED)?, is_immediate })))
}
