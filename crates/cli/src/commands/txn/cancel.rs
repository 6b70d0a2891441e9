//! `althing txn cancel`: rolls back one transaction, or all that a filter selects.

use std::future::ready;
use std::pin::pin;

use althing::services::{Coordinator, Status, Workflow};
use althing::{ErrorKind, Page};
use clap::Args;
use futures_util::{StreamExt as _, TryStreamExt as _};
use serde_json::json;

use super::listing::Filter;
use super::{coordinator, not_found, print_if_json};
use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::outcome::Outcome;
use crate::output::{Progress, confirm, print_tally, warn};

/// Maximum number of transactions that are changed at a time.
const CANCELS_MAX: usize = 64;

/// Arguments of `althing txn cancel`.
#[derive(Args, Debug)]
#[command(after_help = "\
`althing txn list` takes the same filters, and so shows what they select.

Examples:
  althing txn cancel order-17 --engine sqlite:txn.db
  althing txn cancel --all --service http://bank --older-than 1h")]
pub(crate) struct CancelArguments {
    /// Transaction ID
    #[arg(required_unless_present = "all")]
    #[arg(conflicts_with_all = ["all", "prefix", "service", "older_than"])]
    id: Option<String>,
    /// All unfinished transactions that the filters select
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    filter: Filter,
}

pub(super) async fn run(
    global: &GlobalArguments,
    arguments: CancelArguments,
) -> Result<Outcome, Failure> {
    global.store.name_at_exit();
    let coordinator = coordinator(global).await?;
    let Some(id) = arguments.id else {
        let count = cancel_all(&coordinator, &arguments.filter).await?;
        return print_tally("cancelled", count, global.format()).map(|()| Outcome::Done);
    };

    coordinator.status(&id).await?.ok_or_else(|| not_found(&id))?;
    coordinator.cancel(&id).await?;
    confirm(global.format(), &format!("cancelled `{id}`"));
    print_if_json(global, &json!({ "cancelled": id }))
}

async fn cancel_all(coordinator: &Coordinator, filter: &Filter) -> Result<u64, Failure> {
    let unfinished = coordinator.scan_unfinished(filter.first_page(Page::LIMIT_MAX));
    let selected =
        unfinished.try_filter(|status| ready(filter.admits(status) && !is_rolling_back(status)));
    let cancel = async |status: Status| match coordinator.cancel(&status.id).await {
        Err(error) if error.kind() == ErrorKind::Aborted => Ok(false),
        result => result.map(|()| true),
    };
    let mut results = pin!(selected.map_ok(cancel).try_buffer_unordered(CANCELS_MAX));

    let progress = Progress::spin("");
    let mut cancelled = 0;
    let mut decided = 0;
    while let Some(result) = results.next().await {
        *if result? { &mut cancelled } else { &mut decided } += 1;
        progress.set(format!("{cancelled} cancelled"));
    }
    drop(progress);

    if decided > 0 {
        warn(&format!("{decided} of them go on, because they are confirmed or at their pivot"));
    }
    match cancelled {
        0 => Err(Failure::new(Kind::NotFound, "it applies to no transaction")),
        count => Ok(count),
    }
}

fn is_rolling_back(status: &Status) -> bool {
    status.transaction.reason.is_some()
        || matches!(status.transaction.work, Workflow::Tcc { is_confirmed: Some(false), .. })
}
