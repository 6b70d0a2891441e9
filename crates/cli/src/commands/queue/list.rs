//! `althing queue list` and `show`: count the messages of each group.

use std::time::Duration;

use althing::ErrorKind;
use althing::jobs::is_job_queue;
use althing::queue::{Counts, Feature, GroupName, Status};
use althing::services::TURNS_QUEUE;
use clap::Args;
use serde_json::{Map, Value, json};

use super::Target;
use super::policy::describe;
use crate::duration;
use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::output::{self, Format, print, print_item, print_json};

/// Arguments of `althing queue list`.
#[derive(Args, Debug)]
#[command(after_help = "\
For each group, sent = done + ready + leased + delayed + dead + purged. OLDEST is how long the
oldest ready message has waited, also behind its key. A broker that cannot list its queues needs
QUEUE, and one that keeps no totals shows `-` (null in JSON) for them. A table leaves out the
queues of jobs.

Examples:
  althing queue list --engine postgres://db/app
  althing queue list mail -o json | jq '.groups[].ready'")]
pub(crate) struct ListArguments {
    /// List only this queue
    queue: Option<String>,
    /// List only this group
    #[arg(long)]
    group: Option<String>,
}

pub(super) async fn run(
    global: &GlobalArguments,
    arguments: &ListArguments,
) -> Result<(), Failure> {
    let althing = global.connect().await?;
    let any = althing.queue(arguments.queue.as_deref().unwrap_or(GroupName::DEFAULT));
    let guarantees = any.guarantees().await?;
    let queue = arguments.queue.as_deref();
    let group = arguments.group.as_deref();
    let mut names = match queue {
        Some(queue) if !guarantees.supports(Feature::ListGroups) => {
            vec![GroupName::new(queue, group.unwrap_or(GroupName::DEFAULT))?]
        }
        Some(queue) => althing.list_queue_groups(queue).await?,
        None => althing.list_queues().await?,
    };
    names.retain(|it| {
        queue.is_none_or(|name| name == it.queue()) && group.is_none_or(|name| name == it.group())
    });
    if names.is_empty() && (queue.is_some() || group.is_some()) {
        let Some(queue) = queue else {
            let message = format!("no queue has the group `{}`", group.unwrap_or_default());
            return Err(Failure::new(Kind::NotFound, message).hint("leave out --group"));
        };
        althing.queue(queue).group(group.unwrap_or(GroupName::DEFAULT)).check_exists().await?;
    }
    if queue.is_none() && global.format() == Format::Table {
        names.retain(|name| !is_job_queue(name.queue()) && name.queue() != TURNS_QUEUE);
    }
    let mut rows = Vec::new();
    let is_only = queue.is_some() && names.len() == 1;
    for name in names {
        let group = althing.queue(name.queue()).group(name.group());
        let is_paused = match group.status().await {
            Err(error) if error.kind() == ErrorKind::NotFound && !is_only => {
                output::warn(&format!("{}; `althing queue create` mends it", error.message()));
                continue;
            }
            status => status?.is_paused(),
        };
        let counts = group.counts().await?;
        rows.push((fields(&name, &counts, guarantees.supports(Feature::Totals)), is_paused));
    }
    print_rows(rows, global.format())
}

pub(super) async fn show(global: &GlobalArguments, target: &Target) -> Result<(), Failure> {
    let group = target.find(global).await?;
    let name = GroupName::new(&target.queue, &target.group)?;
    let has_totals = group.guarantees().await?.supports(Feature::Totals);
    let row = fields(&name, &group.counts().await?, has_totals);
    let status @ Status { control, paused_for, totals, .. } = group.status().await?;
    let mut item: Value = COLUMNS.into_iter().zip(row).collect();
    item["paused"] = json!(status.is_paused());
    item["policy"] = json!(Some(describe(control.policy)).filter(|text| !text.is_empty()));
    let rest_of_pause = paused_for.filter(|_| !control.is_paused);
    item["paused_for_seconds"] = json!(rest_of_pause.map(|rest| rest.as_secs() + 1));
    item["expired"] = json!(totals.map(|totals| totals.expired));
    item["replaced"] = json!(totals.map(|totals| totals.replaced));
    item["discarded"] = json!(totals.map(|totals| totals.discarded));

    let more = ["paused", "policy", "paused_for_seconds", "expired", "replaced", "discarded"];
    print_item(global.format(), &[&COLUMNS[..], &more].concat(), &item)
}

/// Each row comes with whether its group is paused.
fn print_rows(rows: Vec<([Value; COLUMNS.len()], bool)>, format: Format) -> Result<(), Failure> {
    let cells = |row: &[Value]| row.iter().zip(COLUMNS).map(cell).collect::<Vec<_>>();
    match format {
        Format::Json => {
            let object = |(row, is_paused)| {
                let fields = COLUMNS.map(str::to_owned).into_iter().zip(row);
                fields.chain([("paused".to_owned(), json!(is_paused))]).collect::<Map<_, _>>()
            };
            print_json(json!({ "groups": rows.into_iter().map(object).collect::<Vec<_>>() }))
        }
        Format::Raw => {
            let lines = rows.iter().map(|(row, _)| output::tab_separated_row(&cells(row)));
            print(lines.collect::<String>().as_bytes())
        }
        Format::Table => {
            let mut table = output::table(&COLUMNS.map(|name| name.trim_end_matches("_seconds")));
            for (row, is_paused) in &rows {
                let mut cells = cells(row);
                cells[1] += if *is_paused { " (paused)" } else { "" };
                table.add_row(cells);
            }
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
