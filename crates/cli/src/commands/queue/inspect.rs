//! `althing queue list` and `althing queue dead`.

use std::pin::pin;
use std::time::Duration;

use althing::Queue;
use althing::queue::{Counts, Feature, GroupName, Message, State};
use clap::Args;
use futures_util::TryStreamExt as _;
use serde_json::{Value, json};

use crate::duration;
use crate::engine::EngineArguments;
use crate::failure::Failure;
use crate::global::GlobalArguments;
use crate::output::{
    self, Format, escaped_json, json_bytes, print, print_json, print_unless_closed,
};

/// Maximum number of dead messages in a table. The other formats stream all of them.
const TABLE_ROWS_MAX: usize = 200;
/// Maximum number of characters of a body or reason in a table.
const CELL_WIDTH_MAX: usize = 60;

/// Arguments of `althing queue list`.
#[derive(Args, Debug)]
#[command(after_help = "\
For each group, sent = done + ready + leased + delayed + dead + purged. OLDEST is how long the next
ready message has waited. A broker that cannot list its queues needs QUEUE, and one that keeps no
totals shows `-` (null in JSON) for them.

Examples:
  althing queue list --engine postgres://db/app
  althing queue list mail -o json | jq '.groups[].ready'")]
pub(crate) struct ListArguments {
    /// List only this queue
    queue: Option<String>,
    /// List only this group
    #[arg(long)]
    group: Option<String>,
    #[command(flatten)]
    engine: EngineArguments,
}

pub(super) async fn list(
    global: &GlobalArguments,
    arguments: &ListArguments,
) -> Result<(), Failure> {
    let althing = arguments.engine.connect(global).await?;
    let any = althing.queue(arguments.queue.as_deref().unwrap_or(GroupName::DEFAULT));
    let guarantees = any.guarantees().await?;
    let (queue, group) = (arguments.queue.as_deref(), arguments.group.as_deref());
    let mut names = match queue {
        Some(queue) if !guarantees.supports(Feature::ListGroups) => {
            vec![GroupName::new(queue, group.unwrap_or(GroupName::DEFAULT))?]
        }
        _ => althing.list_queues().await?,
    };
    names.retain(|it| {
        queue.is_none_or(|name| name == it.queue()) && group.is_none_or(|name| name == it.group())
    });
    let mut rows = Vec::new();
    for name in names {
        let group = althing.queue(name.queue()).group(name.group());
        let counts = group.counts().await?;
        if counts == Counts::default() && !group.exists().await? {
            let remedy = "name another with --group, or run `althing queue create`";
            output::warn(&format!("the group {name} does not exist or lacks a part; {remedy}"));
            continue;
        }
        rows.push(fields(&name, &counts, guarantees.supports(Feature::Totals)));
    }
    let cells = rows.iter().map(|row| row.iter().zip(COLUMNS).map(cell).collect::<Vec<_>>());
    match global.format() {
        Format::Json => {
            let object = |row| COLUMNS.map(str::to_owned).into_iter().zip(row).collect();
            let groups: Vec<_> = rows.into_iter().map(|row| Value::Object(object(row))).collect();
            print_json(json!({ "groups": groups }))
        }
        Format::Raw => {
            print(cells.map(|row| output::tab_separated_row(&row)).collect::<String>().as_bytes())
        }
        Format::Table => {
            let mut table = output::table(&COLUMNS.map(|name| name.trim_end_matches("_seconds")));
            table.add_rows(cells);
            (2..COLUMNS.len()).for_each(|column| table.align_right(column));
            print(output::table_text(&table).as_bytes())
        }
    }
}

const COLUMNS: [&str; 11] = [
    "queue",
    "group",
    "sent",
    "done",
    "ready",
    "leased",
    "delayed",
    "dead",
    "purged",
    "duplicates",
    "oldest_seconds",
];

fn fields(name: &GroupName, counts: &Counts, has_totals: bool) -> [Value; COLUMNS.len()] {
    let total = |count: u64| json!(has_totals.then_some(count));
    [
        json!(name.queue()),
        json!(name.group()),
        total(counts.sent),
        total(counts.done),
        json!(counts.ready),
        json!(counts.leased),
        json!(counts.delayed),
        json!(counts.dead),
        total(counts.purged),
        total(counts.duplicates),
        json!(counts.oldest.map(|age| age.as_secs())),
    ]
}

fn cell((value, column): (&Value, &str)) -> String {
    match (value, value.as_u64()) {
        (Value::Null, _) => "-".to_owned(),
        (Value::String(text), _) => text.clone(),
        (_, Some(seconds)) if column == "oldest_seconds" => {
            duration::show(Duration::from_secs(seconds))
        }
        _ => value.to_string(),
    }
}

pub(super) async fn dead(queue: &Queue, format: Format) -> Result<(), Failure> {
    let (mut records, mut rows) = (pin!(queue.dead()), 0);
    let mut table = output::table(&["id", "attempts", "reason", "body"]);
    while let Some(record) = records.try_next().await? {
        let State::Dead { reason } = record.state else { continue };
        let mut document = message_json(&record.message);
        (document["attempts"], document["reason"]) = (json!(record.attempts), json!(reason));
        let body = String::from_utf8_lossy(&record.message.body).into_owned();
        let cells = [
            record.message.id.unwrap_or_else(|| "-".into()),
            record.attempts.to_string(),
            reason,
            body,
        ];
        let line = match format {
            Format::Json => escaped_json(document) + "\n",
            Format::Raw => output::tab_separated_row(&cells),
            Format::Table if rows == TABLE_ROWS_MAX => {
                output::warn("there are more dead messages; -o json lists all");
                break;
            }
            Format::Table => {
                table.add_row(cells.map(|it| it.chars().take(CELL_WIDTH_MAX).collect::<String>()));
                rows += 1;
                continue;
            }
        };
        if !print_unless_closed(line.as_bytes())? {
            break;
        }
    }
    if format == Format::Table { print(output::table_text(&table).as_bytes()) } else { Ok(()) }
}

/// Returns a message as a JSON object.
pub(super) fn message_json(message: &Message) -> Value {
    let Message { id, key, headers, body, .. } = message;
    json!({ "id": id, "key": key, "headers": headers, "body": json_bytes(body) })
}
