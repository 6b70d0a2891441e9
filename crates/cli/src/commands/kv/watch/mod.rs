//! `althing kv watch`: prints every change in order, or runs a command for each.

mod engine;
pub(crate) mod follow;
mod show;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use althing_etcd_api::etcdserverpb::watch_create_request::FilterType;
use althing_etcd_api::etcdserverpb::{RangeRequest, WatchCreateRequest};
use althing_etcd_api::mvccpb::Event;
use althing_etcd_api::mvccpb::event::EventType;
use althing_process::signals::exit_status_code;
use clap::Args;
use tokio::process::Command;

use self::engine::EngineWatch;
use self::follow::{ResumingWatch, WatchError, WatchUpdate};
use super::keys::KeyArguments;
use super::show::revision;
use super::store::KeyStore;
use crate::client::{Client, Effect, kv_stub};
use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::input::NormalizingParser;
use crate::outcome::Outcome;
use crate::output::{Format, print_unless_closed, warn};

/// Arguments of `althing kv watch`.
#[derive(Args, Debug)]
#[command(after_help = "\
Runs until it is stopped, and outlasts an outage. A cluster reports every change, in order. Another
engine reports the latest value of each changed key, so it can skip values in between.

Raw output is three lines per change: PUT or DELETE, the key and the value. With --prev the
previous key and value come before the new ones, as in etcdctl. JSON output is one line per change.

COMMAND runs once per change, in order, with ALTHING_WATCH_TYPE, _KEY, _VALUE and _REVISION in its
environment. A key or value that has a zero byte or exceeds 120 KiB is left out. If COMMAND fails,
the watch fails.

Examples:
  althing kv watch greeting
  althing kv watch --prefix config/ --prev -o json
  althing kv watch --prefix jobs/ --revision 42 --events 10
  althing kv watch --prefix --initial --no-delete config/ -- ./reload.sh")]
pub(crate) struct WatchArguments {
    #[command(flatten)]
    keys: KeyArguments,
    /// Start at this revision of a cluster; by default only new changes are shown
    #[arg(long, alias = "rev")]
    #[arg(value_parser = NormalizingParser(clap::value_parser!(i64).range(1..)))]
    revision: Option<i64>,
    /// Report the existing keys first, as puts
    #[arg(long, conflicts_with_all = ["revision", "no_put"])]
    initial: bool,
    /// Include the previous value of each changed key
    #[arg(long = "prev", alias = "prev-kv")]
    prev_kv: bool,
    /// Ignore puts
    #[arg(long, conflicts_with = "no_delete")]
    no_put: bool,
    /// Ignore deletions
    #[arg(long)]
    no_delete: bool,
    /// Print the current revision periodically while no key changes
    #[arg(long, conflicts_with = "command")]
    progress: bool,
    /// Exit after this number of changes
    #[arg(
        long,
        value_name = "COUNT",
        value_parser = NormalizingParser(clap::value_parser!(u64).range(1..))
    )]
    events: Option<u64>,
    /// A command to run for each change
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

impl WatchArguments {
    fn request(&self) -> Result<WatchCreateRequest, Failure> {
        let keys = self.keys.key_range()?;
        let filters = [(self.no_put, FilterType::Noput), (self.no_delete, FilterType::Nodelete)];
        Ok(WatchCreateRequest {
            key: keys.key.into(),
            range_end: keys.range_end.into(),
            start_revision: self.revision.unwrap_or_default(),
            prev_kv: self.prev_kv,
            filters: filters
                .into_iter()
                .filter_map(|(is_on, filter)| is_on.then_some(filter.into()))
                .collect(),
            ..WatchCreateRequest::default()
        })
    }
}

/// Watches until `--events` is reached, standard output is closed or the watch fails.
pub(crate) async fn run(
    global: &GlobalArguments,
    arguments: WatchArguments,
) -> Result<Outcome, Failure> {
    let format = global.format();
    let request = arguments.request()?;
    let (mut watch, existing) = match KeyStore::open(global).await? {
        KeyStore::Engine(keys) => {
            let (watch, existing) = EngineWatch::open(&keys, &arguments).await?;
            (Source::Engine(watch), existing)
        }
        KeyStore::Cluster(client) => {
            let keys = &arguments.keys;
            let access = keys.describe_access("read");
            let opened = open_on_cluster(&client, request, arguments.initial).await;
            opened.map_err(|failure| client.describe_denial(failure, &access, &keys.key))?
        }
    };

    if format == Format::Table && arguments.command.is_empty() {
        print_unless_closed(show::heading().as_bytes())?;
    }
    let mut left = arguments.events.unwrap_or(u64::MAX);
    let mut initial = arguments.initial.then_some(WatchUpdate::Events(existing));
    loop {
        // The revision of an existing key can be compacted.
        let has_history = initial.is_none() && matches!(watch, Source::Cluster(_));
        let update = match initial.take() {
            Some(update) => update,
            None => watch.next().await?,
        };
        let is_output_open = match update {
            WatchUpdate::Progress(revision) if arguments.progress => {
                print_unless_closed(show::progress(revision, format).as_bytes())?
            }
            WatchUpdate::Progress(_) => true,
            WatchUpdate::Events(events) => {
                let wanted = usize::try_from(left).unwrap_or(usize::MAX).min(events.len());
                left -= wanted as u64;
                handle_events(&events[..wanted], &arguments.command, has_history, format).await?
            }
        };
        if left == 0 || !is_output_open {
            return Ok(Outcome::Done);
        }
    }
}

/// Returns the watch, and with `reads_existing` the keys as of its start.
async fn open_on_cluster(
    client: &Client,
    mut request: WatchCreateRequest,
    reads_existing: bool,
) -> Result<(Source<'static>, Vec<Event>), Failure> {
    let mut existing = Vec::new();
    if reads_existing {
        let read = RangeRequest {
            key: request.key.clone(),
            range_end: request.range_end.clone(),
            ..RangeRequest::default()
        };
        let send = async |channel| kv_stub(channel).range(read.clone()).await;
        let response = client.call(Effect::Read, send).await?;
        request.start_revision = revision(response.header.as_ref()) + 1;
        existing = response.kvs;
        existing.sort_by_key(|pair| pair.mod_revision);
    }

    let mut watch = ResumingWatch::new(client, request).log_reconnects();
    watch.open().await.map_err(to_failure)?;
    let put = |pair| Event { r#type: EventType::Put.into(), kv: Some(pair), prev_kv: None };
    Ok((Source::Cluster(Box::new(watch)), existing.into_iter().map(put).collect()))
}

enum Source<'a> {
    Cluster(Box<ResumingWatch>),
    Engine(EngineWatch<'a>),
}

impl Source<'_> {
    async fn next(&mut self) -> Result<WatchUpdate, Failure> {
        match self {
            Self::Cluster(watch) => watch.next().await.map_err(to_failure),
            Self::Engine(watch) => watch.next().await.map(WatchUpdate::Events),
        }
    }
}

/// Prints the events, or runs the command for each. Returns `false` if standard output is closed.
async fn handle_events(
    events: &[Event],
    command: &[OsString],
    has_history: bool,
    format: Format,
) -> Result<bool, Failure> {
    for event in events {
        let is_output_open = match command {
            [] => print_unless_closed(&show::event(event, format))?,
            [program, arguments @ ..] => {
                run_command(event, program, arguments, has_history).await?;
                true
            }
        };
        if !is_output_open {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn run_command(
    event: &Event,
    program: &OsString,
    arguments: &[OsString],
    has_history: bool,
) -> Result<(), Failure> {
    /// Maximum size of a key or value in the environment, below Linux's limit for one variable.
    const VARIABLE_BYTES_MAX: usize = 120 << 10;
    let pair = event.kv.clone().unwrap_or_default();
    let name = program.display();
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env("ALTHING_WATCH_TYPE", show::type_name(event))
        .env("ALTHING_WATCH_REVISION", show::revision_text(&pair));
    for (variable, bytes) in
        [("ALTHING_WATCH_KEY", &pair.key), ("ALTHING_WATCH_VALUE", &pair.value)]
    {
        if bytes.contains(&0) || bytes.len() > VARIABLE_BYTES_MAX {
            warn(&format!("{variable} is unset, because it is too long or has a zero byte"));
            command.env_remove(variable);
        } else {
            command.env(variable, OsString::from_vec(bytes.to_vec()));
        }
    }
    let status = command.status().await;
    let failed = |message: String| {
        let failure = Failure::new(Kind::Other, message);
        if !has_history {
            return failure.hint("a new watch with --initial starts from the existing keys");
        }
        let revision = pair.mod_revision;
        let hint = format!(
            "--revision {revision} resumes with all changes of this revision; --revision {} \
             skips them",
            revision + 1
        );
        failure.hint(hint)
    };
    match status {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => {
            Err(failed(format!("`{name}` exited with code {}", exit_status_code(status))))
        }
        Err(error) => Err(failed(format!("cannot run `{name}`")).cause(error)),
    }
}

/// Converts the error of a watch to a message and an exit code.
pub(crate) fn to_failure(end: WatchError) -> Failure {
    match end {
        WatchError::Refused(failure) => failure,
        WatchError::Compacted { wanted, compacted } => {
            let message = format!(
                "revision {wanted} is no longer available: the history was compacted up to \
                 {compacted}"
            );
            Failure::new(Kind::Other, message)
                .cause("the changes in between cannot be replayed")
                .hint(format!(
                    "read the keys again, then watch with --revision {compacted} or later"
                ))
        }
    }
}
