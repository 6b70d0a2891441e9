//! The list of transactions, for the command and both APIs.

use std::future::ready;

use althing::services::{Coordinator, Status};
use althing::{Error, ErrorKind, Page};
use clap::Args;
use futures_util::{StreamExt as _, TryStreamExt as _};
use serde::Deserialize;

use crate::input;

const STATES: [&str; 4] = ["open", "running", "done", "undone"];
/// The longest list, which is built in memory.
const LISTED_MAX: usize = 100_000;

/// Arguments of `althing txn list`, and the query of `GET /v1/transactions`.
#[derive(Args, Debug, Deserialize)]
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
}

impl ListArguments {
    pub(super) async fn find(self, coordinator: &Coordinator) -> Result<Vec<Status>, Error> {
        let limit = self.limit.unwrap_or(usize::MAX).min(LISTED_MAX + 1);
        let size = if self.state.is_some() { Page::LIMIT_MAX } else { limit };
        let page = self.after.into_iter().fold(Page::new("", size), Page::after);
        let state = self.state.as_deref();
        let scan = match state {
            Some("open" | "running") => coordinator.scan_unfinished(page).boxed(),
            Some("done" | "undone") | None => coordinator.scan(page).boxed(),
            Some(_) => {
                let message = format!("a state is one of {}", STATES.join(", "));
                return Err(Error::new(ErrorKind::Input, message));
            }
        };
        let wanted = scan.try_filter(|it| ready(state.is_none_or(|state| state == it.state)));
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
