//! The job as the command line states it, before an engine knows of it.

use std::io::{self, IsTerminal as _};
use std::sync::Arc;
use std::time::SystemTime;

use althing_command_jobs::history::{HeldBackInputs, History, RequiredTasks};
use althing_command_jobs::inputs::{Inputs, Opened, Reader, Sources};
use althing_command_jobs::origin::{Blocks, Earlier, Origin};
use althing_command_jobs::sent::Paths;
use althing_command_jobs::stored::{Description, Parameters};
use althing_command_jobs::template::Syntax;
use tokio::task::block_in_place;

use super::identity::Identity;
use super::pool_arguments::Machines;
use super::resumption::Resumption;
use super::stale::Staleness;
use super::{RunArguments, command, lone_word};
use crate::commands::jobs::connection::Connection;
use crate::failure::Failure;
use crate::output::{Format, note, warn};

pub(super) struct Draft {
    pub(super) setting: Setting,
    pub(super) data: Data,
}

/// What the line says beside its inputs.
pub(super) struct Setting {
    pub(super) description: Description,
    pub(super) machines: Machines,
    /// Whether a person types the inputs.
    pub(super) is_typed: bool,
    /// The value of `Parameters::began`.
    pub(super) began: f64,
}

/// What becomes the tasks.
pub(super) enum Data {
    Lists(Lists),
    Blocks(Blocks),
}

pub(super) struct Lists {
    reader: Reader,
    pub(super) opened: Opened,
    has_words: bool,
    sent: Option<Paths>,
}

/// The inputs of the line, and what the job has of them.
pub(super) struct Line {
    pub(super) inputs: Inputs,
    /// Without it, the stored inputs must be the first of the line.
    pub(super) history: Option<(History, RequiredTasks)>,
    pub(super) staleness: Staleness,
    pub(super) held_back: HeldBackInputs,
    pub(super) origin: Arc<Origin>,
    pub(super) output: Resumption,
}

impl Draft {
    pub(super) async fn new(arguments: &RunArguments, format: Format) -> Result<Self, Failure> {
        let began = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
        let words: Vec<_> =
            arguments.command.iter().map(|it| it.as_encoded_bytes().to_vec()).collect();
        let (command, sources) = Sources::split(&words, &arguments.inputs.arg_file)?;
        let needed = if arguments.files.can_bring_program() { &[][..] } else { &command };
        let sent = arguments.sent_paths(needed)?;
        if sources.reads_stdin() && arguments.pool.reads_stdin() {
            return Err(Failure::usage("standard input cannot have both the hosts and the inputs"));
        }

        let machines = Machines::find(arguments).await?;
        lone_word::require_program(arguments, &command, &machines)?;
        let is_typed = sources.reads_stdin() && io::stdin().is_terminal();
        if is_typed {
            announce_typing(arguments, &command, format)?;
        }

        let (mut description, data) =
            match arguments.blocks.splitting(&arguments.inputs, machines.slots)? {
                Some(splitting) => {
                    let description = describe_for_blocks(arguments, command)?;
                    (description, Data::Blocks(Blocks::open(sources.into_files()?, splitting)?))
                }
                None => open_lists(arguments, command, sources, sent).await?,
            };
        arguments.files.describe(&mut description, !arguments.send.is_empty());
        Ok(Self { setting: Setting { description, machines, is_typed, began }, data })
    }

    /// Returns whether the input of a task is no single value.
    pub(super) fn is_batched(&self) -> bool {
        match &self.data {
            Data::Lists(lists) => lists.reader.is_batched(),
            Data::Blocks(_) => true,
        }
    }

    /// Returns the stored tasks that the line must have to continue a job.
    pub(super) fn demand(&self, is_resuming: bool) -> RequiredTasks {
        match is_resuming {
            _ if self.is_batched() => RequiredTasks::All,
            true => RequiredTasks::Nothing,
            false => RequiredTasks::Unfinished,
        }
    }

    /// Starts to read the inputs, for no job.
    pub(super) async fn read_alone(self) -> Result<(Setting, Inputs), Failure> {
        let (setting, origin, lists) = self.open_origin("")?;
        let inputs = match lists {
            Some(lists) => lists.read(&setting).await?,
            None => origin.cut_blocks(None).expect("a job has lists or blocks"),
        };
        Ok((setting, inputs))
    }

    /// Starts to read the inputs, beside what the job has from earlier runs.
    pub(super) async fn read_for(
        self,
        connection: &Connection,
        arguments: &RunArguments,
        identity: &mut Identity,
        mut output: Resumption,
    ) -> Result<(Setting, Line), Failure> {
        let demand = self.demand(arguments.is_resuming());
        let (mut setting, origin, lists) = self.open_origin(&identity.name)?;
        let job = connection.althing.jobs(&identity.name);
        let status = job.status().await?;
        let status = status.filter(|it| !identity.replaces && Description::of(it).is_some());

        let mut earlier = match status.is_some() && setting.description.needs_submitter() {
            true => origin.recall(&job, identity.retries_failed).await?,
            false => Earlier::default(),
        };
        if let Some(found) = &status {
            earlier = output.resume(found, earlier, identity, &setting.description)?;
        }
        output.require_clean_end()?;

        let mut history = match status.as_ref().filter(|_| lists.is_some()) {
            Some(status) => History::read(&job, status).await?,
            None => None,
        };
        let Parameters { retired, named_files, .. } =
            status.as_ref().map(Parameters::of).unwrap_or_default();
        let mut staleness = Staleness::new(retired);
        staleness.kept = std::mem::take(&mut earlier.changed);

        if let Some(history) = &mut history {
            staleness.kept.extend(block_in_place(|| history.tasks_with_edited_inputs()));
            // A task that runs again gets a new number.
            if !setting.description.uses_sequence_numbers() {
                staleness.renew(std::mem::take(&mut earlier.missing), arguments.is_resuming());
            }
            history.retire(&staleness.retired);
            origin.release_returned_paths(&staleness.retired);
            if !identity.is_named() {
                let older = history.tasks_older_than(named_files);
                match history.has_finished() {
                    true => staleness.kept.extend(older),
                    false => staleness.doubtful = older,
                }
            }
            setting.began = history.unfinished_since().unwrap_or(setting.began);
        }

        let held_back = HeldBackInputs::default();
        let inputs = match lists {
            Some(mut lists) => {
                lists.opened = lists.opened.without(origin.own_output_filter(earlier));
                if let Some(history) = history.as_ref().filter(|_| !arguments.add_new) {
                    let is_held_back = history.hold_back_filter(lists.has_words, held_back.clone());
                    lists.opened = lists.opened.without(is_held_back);
                }
                lists.read(&setting).await?
            }
            None => {
                output.check(origin.cut_blocks(Some(earlier)).expect("a job has lists or blocks"))
            }
        };
        let history = history.map(|history| (history, demand));
        Ok((setting, Line { inputs, history, staleness, held_back, origin, output }))
    }

    fn open_origin(self, job: &str) -> Result<(Setting, Arc<Origin>, Option<Lists>), Failure> {
        let Self { setting, data } = self;
        let (lists, blocks) = match data {
            Data::Lists(lists) => (Some(lists), None),
            Data::Blocks(blocks) => (None, Some(blocks)),
        };
        let origin = Origin::new(job, &setting.description, blocks)?;
        Ok((setting, origin, lists))
    }
}

impl Lists {
    async fn read(self, setting: &Setting) -> Result<Inputs, Failure> {
        let Setting { description, machines, .. } = setting;
        let inputs = self.reader.read(self.opened, &description.template(), machines.slots).await?;
        let has_transfers = description.files.as_ref().is_some_and(|it| !it.transfers.is_empty());
        let sent = self.sent.filter(|_| !has_transfers);
        Ok(sent.into_iter().fold(inputs, |inputs, paths| paths.check_inputs(inputs, warn)))
    }
}

fn announce_typing(
    arguments: &RunArguments,
    command: &[Vec<u8>],
    format: Format,
) -> Result<(), Failure> {
    if command.is_empty() && arguments.name.is_none() {
        return Err(Failure::usage("`althing run` has no command and no input")
            .hint("write `althing run COMMAND ::: INPUTS`; --help has examples"));
    }
    let what = if command.is_empty() { "commands" } else { "inputs" };
    note(format, &format!("waiting for {what} from the terminal, one a line; Ctrl-D ends them"));
    Ok(())
}

async fn open_lists(
    arguments: &RunArguments,
    command: Vec<Vec<u8>>,
    sources: Sources,
    sent: Option<Paths>,
) -> Result<(Description, Data), Failure> {
    let has_words = sources.has_inline_list();
    let reader = arguments.inputs.reader()?;
    let mut opened = reader.open(sources).await?;
    lone_word::confirm_commands(arguments, &mut opened).await?;

    let description = arguments.tasks.describe(command, opened.syntax.clone())?;
    command::warn_of_strings(&description, opened.has_several_values());
    Ok((description, Data::Lists(Lists { reader, opened, has_words, sent })))
}

fn describe_for_blocks(
    arguments: &RunArguments,
    command: Vec<Vec<u8>>,
) -> Result<Description, Failure> {
    let syntax = Syntax { ignores_input: true, ..Syntax::default() };
    let description = arguments.tasks.describe(command, syntax)?;
    if description.template().lacks_input() {
        return Err(Failure::usage(
            "--pipe and --pipepart need a command that reads standard input, without {}",
        )
        .hint("pass /dev/stdin as the file, or {#} as a number; with `-I @@`, {} is text"));
    }
    description.template().check(1)?;
    Ok(Description { reads_blocks: true, ..description })
}
