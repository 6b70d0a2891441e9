//! `althing run`: submits a job of commands, works on it and prints its results.

mod arguments;
mod block_arguments;
mod command;
mod draft;
mod dry_run;
mod existing;
mod file_arguments;
mod follow;
mod identity;
mod input_arguments;
mod kept;
mod lone_word;
mod pool_arguments;
mod progress;
mod reduce;
mod resumption;
mod stale;
mod summary;

use std::cell::Cell;
use std::ffi::OsString;
use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::task::{Poll, ready};
use std::time::Duration;

use althing::jobs::{Options, Status};
use althing_command_jobs::history::HeldBackInputs;
use althing_command_jobs::inputs::Inputs;
use althing_command_jobs::origin::Origin;
use althing_command_jobs::pool::{Pool, Sources};
use althing_command_jobs::sent::Paths;
use althing_command_jobs::stored::{CommandJob, Description, Input, Parameters, rows};
use althing_command_jobs::template::{Label, Template, Values};
use althing_command_jobs::worker::{Assignment, Live, Machine, Submitter};
use althing_process::signals::{Signals, exit_code};
use futures_util::{TryStreamExt as _, stream};
use serde_json::{Value, json};
use tokio::sync::watch;

use self::arguments::HaltOption;
pub(crate) use self::arguments::{RunArguments, advice_for, refuse_dropped_values};
use self::draft::{Draft, Line, Setting};
use self::identity::Identity;
use self::pool_arguments::Machines;
use self::resumption::Resumption;
use super::connection::Connection;
use super::local_file::LocalFile;
use super::offer::Offer;
use super::show::{Folder, Printer, spool_failure, status_json};
use crate::failure::Failure;
use crate::global::{GlobalArguments, has_timeout_option};
use crate::logging::init_logging;
use crate::outcome::Outcome;
use crate::output::{Format, note, print_json, warn};

const REPLACE_HINT: &str = "use another name, or --replace to delete that job";
const UNNAMED_OUTPUT_BYTES_MAX: u64 = 64 << 20;
/// The stored output of blocks leaves this much of a local disk free, or else half of its room.
const FREE_BYTES: u64 = 1 << 30;

/// Runs `althing run`.
pub(crate) async fn run(
    global: &GlobalArguments,
    arguments: &RunArguments,
) -> Result<Outcome, Failure> {
    arguments.metrics.start()?;
    init_logging("warn");
    if has_timeout_option() {
        warn("--timeout limits requests to the engine, not commands; --time-limit ends a command");
    }
    let format = global.format();
    let mut draft = Draft::new(arguments, format).await?;
    let printer = arguments.printer(&draft, format)?;
    if arguments.dry_run {
        let (Setting { description, machines, .. }, inputs) = draft.read_alone().await?;
        return dry_run::dry_run(inputs, &description.template(), machines.slots, &printer).await;
    }

    let connection = Connection::open_for_run(global).await?;
    let mut identity = Identity::find(&connection, arguments, &mut draft).await?;
    let is_plain = printer.is_plain() && !arguments.output.line_buffer;
    let output = Resumption::new(is_plain && draft.setting.description.reads_blocks, format);
    let (setting, line) = draft.read_for(&connection, arguments, &mut identity, output).await?;
    let printer = Printer { file: line.output.file.clone(), ..printer };
    let gathered = printer.gathered.clone();
    let outcome = Box::pin(async {
        let _closing = scopeguard::guard(line.origin.clone(), |origin| origin.close());
        let run = Run::new(&connection, arguments, &identity, (setting, &line), format).await?;
        run.run_until_signal(line, printer, Signals::listen()?).await
    });

    let outcome = match (outcome.await, &arguments.output.reduce, gathered) {
        (Ok(Outcome::Done), Some(script), Some(gathered)) => {
            reduce::reduce(script, &gathered).await
        }
        (outcome, ..) => outcome,
    };
    identity.forget_after(&outcome, &connection).await;
    connection.close().await;
    outcome
}

/// How far `althing run` has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Comparing,
    Working,
    Over,
}

struct Run<'a> {
    connection: &'a Connection,
    offer: Offer,
    job: CommandJob,
    arguments: &'a RunArguments,
    identity: &'a Identity,
    held_back: HeldBackInputs,
    description: Description,
    /// The description as the engine has it.
    stored: Value,
    parameters: Parameters,
    /// The job as this run has found it.
    before: Option<Status>,
    stage: watch::Sender<Stage>,
    /// `None` if this process runs no task.
    machine: Option<Arc<Machine>>,
    sources: Sources,
    submitter: Submitter,
    format: Format,
    /// Whether a person types the inputs.
    is_typed: bool,
    is_submitted: Cell<bool>,
    /// The number of the line's inputs, once it has no more. Another run can add further ones.
    input_count: Arc<OnceLock<u64>>,
}

impl<'a> Run<'a> {
    async fn new(
        connection: &'a Connection,
        arguments: &'a RunArguments,
        identity: &'a Identity,
        (setting, line): (Setting, &Line),
        format: Format,
    ) -> Result<Self, Failure> {
        let Setting { mut description, machines, is_typed, began } = setting;
        let RunArguments { machine, send, .. } = arguments;
        let name = &identity.name;
        let origin = line.origin.clone();
        let althing = &connection.althing;
        let Machines { mut sources, own, .. } = machines;
        // A run that starts its own workers needs no port for others.
        let has_guests = !sources.starts_workers();
        sources.guests =
            (has_guests && description.needs_submitter()).then(|| machine.address.get());
        let may_wonder = identity.is_named() && (connection.is_new || io::stderr().is_terminal());
        if has_guests && (may_wonder || own.is_none()) {
            connection.default_note().inspect(|text| note(format, text));
        }
        let send = (&send[..], &arguments.selection);
        let offer =
            Offer::new((althing, name), &machine.address.get(), send, &mut description, format)
                .await?;
        if has_guests && connection.default_note().is_none() {
            offer.note_if_local(format);
        }
        let prepare = existing::prepare(connection, arguments, identity, &mut description, format);
        let mut before = connection.unless_full(prepare).await?;
        let parameters = Parameters {
            began: Some(began),
            retired: line.staleness.retired.clone(),
            printed: line.output.printed(),
            ..arguments.tasks.parameters(&description, &arguments.files, origin.block_bytes())
        };
        if let Some(status) = before.take() {
            existing::require_same_files(arguments, &status, &parameters, &line.staleness.kept)?;
            line.staleness.announce(format);
            if line.output.renews_job {
                connection.delete_job(&status, &description.sent).await?;
                origin.transit.stop_storing();
            } else {
                before = Some(existing::reopen(&althing.jobs(name), identity, status).await?);
            }
        }
        origin.set_comparing(before.is_some());
        if description.reads_blocks {
            origin.transit.store_at_most(output_allowance(connection, arguments));
        }
        if description.files.is_some() {
            arguments.files.kept_note(name).inspect(|text| note(format, text));
        }
        let started = own.map(|own| own.start(althing, Duration::ZERO)).transpose()?;

        // An existing job looks finished until its submission is accepted.
        let stage = if before.is_some() { Stage::Comparing } else { Stage::Working };
        let stored = before.as_ref().map(|status| status.description.clone());
        Ok(Self {
            job: althing.jobs(name),
            arguments,
            identity,
            held_back: line.held_back.clone(),
            stored: stored.unwrap_or_else(|| serde_json::json!(description)),
            description,
            parameters,
            stage: watch::Sender::new(stage),
            before,
            machine: started.map(|(machine, _)| machine),
            sources,
            submitter: arguments.submitter(origin, &offer),
            connection,
            offer,
            format,
            is_typed,
            is_submitted: Cell::new(false),
            input_count: Arc::default(),
        })
    }

    async fn run_until_signal(
        &self,
        line: Line,
        printer: Printer,
        mut signals: Signals,
    ) -> Result<Outcome, Failure> {
        let leading = async {
            let outcome = tokio::select! {
                outcome = self.submit_and_follow(line, printer) => outcome,
                failure = self.offer.failed() => Err(failure),
                error = self.submitter.origin.failed() => Err(error.into()),
                failure = self.connection.is_full() => Err(failure),
                signal = signals.received() => {
                    self.say_what_goes_on();
                    Ok(Outcome::Exit(exit_code(signal)))
                }
            };
            self.stage.send_replace(Stage::Over);
            Ok(outcome)
        };
        tokio::try_join!(leading, self.work()).and_then(|(outcome, ())| outcome)
    }

    async fn submit_and_follow(&self, line: Line, printer: Printer) -> Result<Outcome, Failure> {
        let (inputs, order) = match line.history {
            Some((history, demand)) => {
                let (inputs, order) =
                    history.merge_inputs(line.inputs, demand, self.identity.is_named()).await?;
                (inputs, Some(order))
            }
            None => (line.inputs, None),
        };

        let inputs = counted(inputs, self.input_count.clone());
        let options = self.options();
        let submit = async {
            let submitted = self.job.submit_with(&options, inputs.err_into()).await;
            self.is_submitted.set(submitted.is_ok());
            submitted.map_err(|failure: Failure| {
                let is_conflict = failure.hint.as_deref() == Some(althing::jobs::CONFLICT_HINT);
                match is_conflict {
                    true if self.identity.is_named() => failure.hint(REPLACE_HINT),
                    true => failure
                        .hint("an earlier run of this line had other data; --replace starts over"),
                    false => failure,
                }
            })
        };
        if !self.arguments.detach {
            let follow = async {
                self.leave(Stage::Comparing).await;
                self.follow(printer, order).await
            };
            if self.description.reads_blocks {
                // The rest of a stream waits for tasks, which no longer run once the results end.
                return tokio::select! {
                    biased;
                    Err(failure) = submit => Err(failure),
                    outcome = follow => outcome,
                };
            }
            return tokio::try_join!(submit, follow).map(|(_, outcome)| outcome);
        }
        drop(order);
        let total = submit.await?.total;
        self.warn_of_held_back();
        let name = &self.identity.name;
        let status = super::require(&self.job, name).await?;
        let work = self.connection.command("work");
        self.offer.hand_over(self.connection, &self.job, self.format).await?;
        if !self.warn_if_nothing_ran(&status, None) {
            note(self.format, &format!("`{name}` is submitted; {work} runs its tasks ({total})"));
        }
        if self.format == Format::Json {
            print_json(status_json(&status))?;
        }
        Ok(Outcome::Done)
    }

    /// Runs tasks while the stage is `Working`, and hands back those that are left.
    async fn work(&self) -> Result<(), Failure> {
        self.leave(Stage::Comparing).await;
        let status = tokio::select! {
            biased;
            () = self.leave(Stage::Working) => return Ok(()),
            status = self.own_job() => status?,
        };
        let assignment = Assignment {
            job: self.job.clone(),
            status,
            description: self.description.clone(),
            keeps_folder: false,
            submitter: Some(self.submitter.clone()),
        };
        let was_interrupted = self.before.as_ref().is_some_and(|job| !job.phase.has_stopped());
        let patience = if was_interrupted { self.arguments.lease } else { Duration::ZERO };

        let here = async {
            let Some(machine) = &self.machine else { return Ok(()) };
            tokio::select! {
                () = self.submitter.seats.wait_for_first_answers(patience) => {}
                () = self.leave(Stage::Working) => return Ok(()),
            }
            tokio::select! {
                biased;
                never = machine.publish() => match never {},
                result = machine.work(&assignment, self.leave(Stage::Working)) => result,
            }
        };
        let slots = self.arguments.machine.slots_elsewhere();
        let pool = Pool::new(&self.connection.althing, (&assignment, &self.submitter), slots, warn);
        let pool = pool.with_setup(self.arguments.pool.setup.as_deref());
        let pool =
            pool.with_reconnect_grace(self.arguments.pool.reconnect).with_startup_wait(patience);
        // The pool comes first, and so has listed its hosts when this machine looks for them.
        let elsewhere = pool.work(&self.sources, self.leave(Stage::Working));
        Ok(tokio::try_join!(biased; elsewhere, here).map(drop)?)
    }

    async fn leave(&self, stage: Stage) {
        // The sender outlives this call.
        let _ = self.stage.subscribe().wait_for(|it| *it != stage).await;
    }

    /// Waits for the job with this command. Another client can win the name for a different one.
    async fn own_job(&self) -> Result<Status, Failure> {
        loop {
            let must_exist = self.is_submitted.get();
            match self.job.status().await? {
                Some(status) if status.description == self.stored => return Ok(status),
                _ if must_exist => return Err(super::replaced(&self.identity.name)),
                _ => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    }

    fn options(&self) -> Options<Input> {
        let RunArguments { lease, retention, after, halt, sticky, .. } = self.arguments;
        let stage = self.stage.clone();
        let origin = self.submitter.origin.clone();
        let begin = |stage: &mut Stage| {
            *stage == Stage::Comparing && {
                *stage = Stage::Working;
                true
            }
        };
        let mut options = Options::default()
            .lease(*lease)
            .retention(*retention)
            .description(self.stored.clone())
            .parameters(json!(self.parameters))
            .on_accepted(move || {
                origin.set_comparing(false);
                stage.send_if_modified(begin);
            });
        if let Some(name) = after {
            options = options.after(name);
        }
        if let Some(HaltOption(Some(halt))) = halt {
            options = options.halt(*halt);
        }
        if let Some(key) = sticky {
            // The second word keeps the key from being a script.
            let words = [Vec::new(), key.as_encoded_bytes().to_vec()];
            let template = Template::new(&words, &self.description.label_syntax(), None);
            options = options.sticky(move |input: &Input| {
                // The key was checked with the options.
                let key = template.expand(Values::new(&rows(input)[..1], 0, 0)).unwrap_or_default();
                key.words.into_iter().flat_map(OsString::into_encoded_bytes).collect()
            });
        }
        options
    }
}

/// Returns how much of the output of blocks the engine gets, for a further run to print.
fn output_allowance(connection: &Connection, arguments: &RunArguments) -> u64 {
    let output = &arguments.output;
    let is_kept = arguments.name.is_some() || output.results.is_some() || output.reduce.is_some();
    let wanted = if is_kept { u64::MAX } else { UNNAMED_OUTPUT_BYTES_MAX };
    let room = connection.file.as_ref().and_then(LocalFile::room);
    room.map_or(wanted, |room| wanted.min(room - FREE_BYTES.min(room / 2)))
}

impl RunArguments {
    fn submitter(&self, origin: Arc<Origin>, offer: &Offer) -> Submitter {
        let output = &self.output;
        Submitter {
            origin,
            senders: offer.senders(),
            seats: Arc::default(),
            live: output.line_buffer.then(|| Arc::new(Live::new(output.keep_order))),
            lease: self.lease,
            remote_runs: Arc::default(),
            crashes: Arc::default(),
        }
    }

    fn sent_paths(&self, command: &[Vec<u8>]) -> Result<Option<Paths>, Failure> {
        let Some(paths) = Paths::new(&self.send, self.selection.get()?) else { return Ok(None) };
        command.first().map(|word| paths.require_program(word)).transpose()?;
        let log = self.output.joblog.as_deref().and_then(Path::to_str);
        let log = log.map(|it| Path::new(it.trim_start_matches('+'))).filter(|it| *it != "-");
        let results = self.output.results.iter().map(Path::new);
        paths.require_apart(log.into_iter().chain(results).chain(self.files.destinations()))?;
        let mut streams =
            ["/dev/stdout", "/dev/stderr"].into_iter().flat_map(std::fs::canonicalize);
        if let Some(file) = streams.find(|it| paths.require_apart([&**it].into_iter()).is_err()) {
            warn(&format!(
                "{file:?} is among the sent files, so no second run can continue the job; leave \
                 it out with --exclude"
            ));
        }
        Ok(Some(paths))
    }

    fn printer(&self, draft: &Draft, format: Format) -> Result<Printer, Failure> {
        let output = &self.output;
        let description = &draft.setting.description;
        let syntax = description.label_syntax();
        if output.reduce.is_some() && format == Format::Json {
            return Err(Failure::usage("--reduce prints what its command does, and no JSON"));
        }
        let gathered = output.reduce.as_ref().map(|_| tempfile::tempfile().map(Arc::new));
        if output.line_buffer && format == Format::Json {
            return Err(Failure::usage("JSON has whole results, so --line-buffer does not apply"));
        }
        self.sticky
            .iter()
            .try_for_each(|key| Label::new(key.as_encoded_bytes(), &syntax).map(drop))?;
        let escapes = [(r"\t", "\t"), (r"\n", "\n"), (r"\r", "\r"), (r"\033", "\x1b")];
        let unescape = |text| escapes.iter().fold(text, |it: String, (a, b)| it.replace(a, b));
        let unescaped = output.tagstring.clone().map(unescape);
        let tag = unescaped.map(|text| Label::new(text.as_bytes(), &syntax)).transpose()?;
        let folder = output.results.as_ref().map(|it| Folder::new(it, &syntax, draft.is_batched()));
        Ok(Printer {
            tag: tag.or_else(|| output.tag.then(Label::input)),
            command: (output.verbose > 0).then(|| description.template()),
            folder: folder.transpose()?,
            gathered: gathered.transpose().map_err(spool_failure)?,
            ..Printer::new(format)
        })
    }
}

/// Sets `total` at the end of the inputs.
fn counted(mut inputs: Inputs, total: Arc<OnceLock<u64>>) -> Inputs {
    let mut count = 0;
    Box::pin(stream::poll_fn(move |context| {
        let input = ready!(inputs.as_mut().poll_next(context));
        match input {
            Some(_) => count += 1,
            None => _ = total.set(count),
        }
        Poll::Ready(input)
    }))
}
