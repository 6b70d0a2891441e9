//! The list of transactions, for the command and both APIs.

use std::future::ready;
use std::time::{Duration, UNIX_EPOCH};

use althing::services::{Coordinator, Status, strip_address_prefix};
use althing::{Error, ErrorKind, Page};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use futures_util::{StreamExt as _, TryStreamExt as _};
use serde::Deserialize;

use crate::{duration, input};

const STATES: [&str; 4] = ["open", "running", "done", "undone"];
/// The longest list, which is built in memory.
const LISTED_MAX: usize = 100_000;

/// Arguments of `althing txn list`, and the query of `GET /v1/transactions`.
#[derive(Args, Debug, Default, Deserialize)]
pub(crate) struct ListArguments {
    /// List only transactions in this state
    #[arg(long, value_parser = input::one_of(&STATES))]
    pub(super) state: Option<String>,
    /// List at most this many
    #[arg(long, value_name = "COUNT")]
    pub(super) limit: Option<usize>,
    /// Continue after this ID
    #[arg(long, value_name = "ID")]
    pub(super) after: Option<String>,
    #[command(flatten)]
    #[serde(skip)]
    pub(super) filter: Filter,
}

/// Selects transactions for `list` and `cancel --all`.
#[derive(Args, Debug, Default)]
pub(super) struct Filter {
    /// Only IDs with this start
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    prefix: Option<String>,
    /// Only those with a due call whose address has this start
    #[arg(long, value_name = "ADDRESS", value_parser = NonEmptyStringValueParser::new())]
    service: Option<String>,
    /// Only those that began longer ago
    #[arg(long, value_name = "TIME", value_parser = duration::parse_age)]
    older_than: Option<Duration>,
}

impl Filter {
    pub(super) fn first_page(&self, size: usize) -> Page {
        Page::new(self.prefix.as_deref().unwrap_or_default(), size)
    }

    pub(super) fn admits(&self, status: &Status) -> bool {
        let transaction = &status.transaction;
        let calls = |start: &str| {
            let due = transaction.work.due_calls();
            due.iter()
                .any(|(.., address)| strip_address_prefix(address, input::trim(start)).is_some())
        };
        // The start is rounded down.
        let began = Duration::from_secs(transaction.began.saturating_add(1));
        let age = UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(began);
        self.service.as_deref().is_none_or(calls)
            && self.older_than.is_none_or(|least| age >= least)
    }
}

impl ListArguments {
    pub(super) async fn find(self, coordinator: &Coordinator) -> Result<Vec<Status>, Error> {
        let limit = self.limit.unwrap_or(usize::MAX).min(LISTED_MAX + 1);
        let is_filtered = self.state.is_some()
            || self.filter.service.is_some()
            || self.filter.older_than.is_some();
        let size = if is_filtered { Page::LIMIT_MAX } else { limit };
        let page = self.after.into_iter().fold(self.filter.first_page(size), Page::after);
        let state = self.state.as_deref();
        let scan = match state {
            Some("open" | "running") => coordinator.scan_unfinished(page).boxed(),
            Some("done" | "undone") | None => coordinator.scan(page).boxed(),
            Some(_) => {
                let message = format!("a state is one of {}", STATES.join(", "));
                return Err(Error::new(ErrorKind::Input, message));
            }
        };
        let wanted = scan.try_filter(|it| {
            ready(state.is_none_or(|state| state == it.state) && self.filter.admits(it))
        });
        let found: Vec<_> = wanted.take(limit).try_collect().await?;
        if found.len() > LISTED_MAX {
            return Err(Error::new(ErrorKind::Input, "the list has over 100,000 transactions")
                .with_hint("choose a `state`, or read it in parts with `limit` and `after`"));
        }
        Ok(found)
    }
}

/// A list of transactions as JSON. It is built as text, which keeps numbers exact.
pub(super) fn list_json(found: &[Status]) -> String {
    let items: Vec<String> = found.iter().map(Status::to_json).collect();
    format!(r#"{{"transactions":[{}]}}"#, items.join(","))
}
