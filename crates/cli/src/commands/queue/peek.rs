//! `althing queue peek` and `althing queue failed`: list messages without taking them.

use std::num::NonZero;
use std::time::SystemTime;

use althing::Queue;
use althing::queue::{AttemptRecord, Feature, Found, Peeked, Stage};
use althing::services::shown_body;
use clap::{Args, ValueEnum};
use serde_json::{Value, json};

use super::{Target, message_json};
use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::output::{self, Format, escaped_json, print, print_unless_closed, printable};

/// The default number of messages in a table.
const TABLE_ROWS: usize = 200;
/// Maximum number of characters of a body, key or reason in a table.
const CELL_WIDTH_MAX: usize = 60;
/// The number of messages in one request.
const PAGE: usize = 1000;

/// Arguments of `althing queue peek`.
#[derive(Args, Debug)]
#[command(after_help = "\
Lists the leased messages, then the ready ones in their order, then the delayed ones. A `blocked`
message waits for an earlier one with its key. TIME is when the lease ends, or when the message
became or becomes ready. LAST ATTEMPT is the latest one that has failed, was postponed or has run
for 5 seconds; --id and JSON show all of it. Exits with 3 if no message has the --id.

Examples:
  althing queue peek mail --state delayed --limit 20
  althing queue peek mail -o json | jq -r 'select(.key == \"customer-7\").id'")]
pub(crate) struct PeekArguments {
    #[command(flatten)]
    target: Target,
    /// List only the messages in this state
    #[arg(long, ignore_case = true)]
    state: Option<State>,
    #[command(flatten)]
    paging: Paging,
}

/// Arguments of `althing queue failed`.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  althing queue failed mail -o json | jq -r .reason")]
pub(crate) struct DeadArguments {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    paging: Paging,
}

#[derive(Args, Debug)]
struct Paging {
    /// List only the message with this ID
    #[arg(long)]
    id: Option<String>,
    /// Number of messages [default: 200 in a table, and all otherwise]
    #[arg(long, value_name = "COUNT")]
    limit: Option<NonZero<usize>>,
    /// Go on after the message with this cursor, which JSON and a cut listing print
    #[arg(long, value_name = "CURSOR")]
    after: Option<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum State {
    Leased,
    Ready,
    Delayed,
    Dead,
}

/// The columns and fields of one command.
struct Layout {
    headings: &'static [&'static str],
    cells: fn(Stage, &Peeked, Format) -> Vec<String>,
}

pub(super) async fn peek(
    global: &GlobalArguments,
    arguments: &PeekArguments,
) -> Result<(), Failure> {
    let stages: &[Stage] = match arguments.state {
        None if arguments.paging.id.is_some() => {
            &[Stage::Dead, Stage::Leased, Stage::Ready, Stage::Delayed]
        }
        None => &[Stage::Leased, Stage::Ready, Stage::Delayed],
        Some(State::Leased) => &[Stage::Leased],
        Some(State::Ready) => &[Stage::Ready],
        Some(State::Delayed) => &[Stage::Delayed],
        Some(State::Dead) => &[Stage::Dead],
    };
    let cells = |stage: Stage, it: &Peeked, format| {
        let state = if it.is_blocked { "blocked" } else { stage.name() };
        let key = cut(it.message.key.as_deref().unwrap_or("-"), format);
        let mut cells = vec![
            id(it),
            state.to_owned(),
            it.attempts.to_string(),
            time(it),
            key,
            body(it, format),
        ];
        // Scripts take the rest of a line as the body.
        if format == Format::Table {
            cells.push(it.attempt.as_ref().map_or_else(|| "-".to_owned(), summary));
        }
        cells
    };
    let layout = Layout {
        headings: &["id", "state", "attempts", "time", "key", "body", "last attempt"],
        cells,
    };
    let queue = arguments.target.open(global).await?;
    if stages != [Stage::Dead] {
        queue.guarantees().await?.require(Feature::Peek)?;
    }
    list(&queue, stages, &arguments.paging, &layout, global.format()).await
}

pub(super) async fn dead(
    global: &GlobalArguments,
    arguments: &DeadArguments,
) -> Result<(), Failure> {
    let cells = |_, it: &Peeked, format| {
        let reason = cut(it.reason.as_deref().unwrap_or_default(), format);
        let mut cells = vec![id(it), it.attempts.to_string(), reason, body(it, format)];
        // Scripts take the rest of a line as the body.
        if format == Format::Table {
            cells.insert(1, time(it));
        }
        cells
    };
    let layout = Layout { headings: &["id", "died", "attempts", "reason", "body"], cells };
    let queue = arguments.target.open(global).await?;
    list(&queue, &[Stage::Dead], &arguments.paging, &layout, global.format()).await
}

async fn list(
    queue: &Queue,
    stages: &[Stage],
    paging: &Paging,
    layout: &Layout,
    format: Format,
) -> Result<(), Failure> {
    let default = if format == Format::Table { TABLE_ROWS } else { usize::MAX };
    let limit = paging.limit.map_or(default, NonZero::get);
    let (stages, mut after) = resume(stages, paging.after.as_deref())?;
    let mut table = output::table(layout.headings);
    let mut count = 0;
    let mut last = String::new();
    let mut is_cut = false;
    let mut details = String::new();
    'listing: for &stage in stages {
        loop {
            // One more message shows whether the listing is cut.
            let wanted = if paging.id.is_some() { PAGE } else { (limit - count).min(PAGE - 1) + 1 };
            let mut page = queue.peek_page(stage, after.as_deref(), wanted).await?;
            for peeked in page.iter_mut().filter(|it| shown_body(&it.message) != it.message.body) {
                peeked.message.body = shown_body(&peeked.message).to_vec();
            }
            after = page.last().map(|it| it.cursor.clone());
            for peeked in page.iter().filter(|it| paging.id.is_none() || it.message.id == paging.id)
            {
                if count == limit {
                    is_cut = true;
                    break 'listing;
                }
                (count, last) = (count + 1, format!("{}:{}", stage.name(), peeked.cursor));
                let cells = (layout.cells)(stage, peeked, format);
                let line = match format {
                    Format::Json => escaped_json(document(stage, peeked, &last)) + "\n",
                    Format::Raw => output::tab_separated_row(&cells),
                    Format::Table => {
                        table.add_row(cells);
                        details.extend(
                            peeked.attempt.iter().filter(|_| paging.id.is_some()).map(describe),
                        );
                        String::new()
                    }
                };
                if !print_unless_closed(line.as_bytes())? {
                    return Ok(());
                }
            }
            if after.is_none() {
                break;
            }
        }
    }
    if let Some(id) = paging.id.as_ref().filter(|_| count == 0) {
        let message = format!("no listed message has the ID `{}`", printable(id.as_bytes()));
        let hint = match queue.find(id).await {
            Ok(Some(Found::Done)) => "it is done, or a newer message has replaced it".to_owned(),
            Ok(Some(Found::Stored(stage, _))) => format!("it is {}", stage.name()),
            _ => "it may be done".to_owned(),
        };
        return Err(Failure::new(Kind::NotFound, message).hint(hint));
    }
    if format == Format::Table {
        print((output::table_text(&table) + &details).as_bytes())?;
    }
    if is_cut {
        output::note(format, &format!("there are more messages; go on with --after {last}"));
    }
    Ok(())
}

/// Returns the stages from that of `cursor` on, and the engine's part of it.
fn resume<'a>(
    stages: &'a [Stage],
    cursor: Option<&str>,
) -> Result<(&'a [Stage], Option<String>), Failure> {
    let Some(cursor) = cursor else { return Ok((stages, None)) };
    let (stage, rest) = cursor.split_once(':').unwrap_or_default();
    match stages.iter().position(|it| it.name() == stage) {
        Some(index) => Ok((&stages[index..], Some(rest.to_owned()))),
        None => Err(Failure::usage("--after needs a cursor of this listing")
            .hint("copy the field `cursor` of `-o json`, and keep the --state")),
    }
}

fn document(stage: Stage, peeked: &Peeked, cursor: &str) -> Value {
    let mut document = message_json(&peeked.message);
    let time = json!(peeked.time.map(|it| humantime::format_rfc3339_millis(it).to_string()));
    (document["state"], document["cursor"]) = (json!(stage.name()), json!(cursor));
    document["attempts"] = json!(peeked.attempts);
    if let Some(AttemptRecord { number, task, worker, start, error, .. }) = &peeked.attempt {
        let start = humantime::format_rfc3339_millis(*start).to_string();
        document["last_attempt"] = json!({
            "number": number, "task": task, "worker": worker, "started_at": start, "error": error,
        });
    }
    match stage {
        Stage::Dead => (document["died_at"], document["reason"]) = (time, json!(peeked.reason)),
        Stage::Leased => document["leased_until"] = time,
        _ => (document["ready_at"], document["blocked"]) = (time, json!(peeked.is_blocked)),
    }
    document
}

fn summary(record: &AttemptRecord) -> String {
    let since = || format!("since {}", humantime::format_rfc3339_seconds(record.start));
    let error = record.error.as_deref().and_then(|error| error.lines().next());
    format!("{} {}", record.worker, error.map_or_else(since, |error| cut(error, Format::Table)))
}

fn describe(AttemptRecord { number, task, worker, start, error, .. }: &AttemptRecord) -> String {
    let task = task.as_ref().map(|task| format!(" of {task}")).unwrap_or_default();
    let start = humantime::format_rfc3339_seconds(*start);
    let error = error.as_deref().unwrap_or_default();
    let text = format!("\nattempt {number}{task} on {worker}, started at {start}\n{error}");
    text.lines().map(|line| printable(line.as_bytes()) + "\n").collect()
}

fn id(peeked: &Peeked) -> String {
    peeked.message.id.clone().unwrap_or_else(|| "-".to_owned())
}

fn time(peeked: &Peeked) -> String {
    let show = |time: SystemTime| humantime::format_rfc3339_seconds(time).to_string();
    peeked.time.map_or_else(|| "-".to_owned(), show)
}

fn body(peeked: &Peeked, format: Format) -> String {
    cut(&String::from_utf8_lossy(&peeked.message.body), format)
}

fn cut(text: &str, format: Format) -> String {
    match text.char_indices().nth(CELL_WIDTH_MAX).filter(|_| format == Format::Table) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}
