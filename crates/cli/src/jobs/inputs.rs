//! Turns the lines of standard input, or listed words, into the inputs of tasks.

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use regex_lite::Regex;
use tokio_stream::wrappers::ReceiverStream;

use super::command::{Input, Text};
use crate::failure::Failure;
use crate::input::{Separator, stdin_records};

/// How text becomes tasks.
#[derive(Debug)]
pub(super) struct Splitting {
    pub(super) separator: Separator,
    pub(super) columns: Option<Regex>,
    /// The number of inputs in a task.
    pub(super) batch: usize,
}

/// Streams the tasks for the `listed` inputs, or else for those of standard input.
pub(super) fn read(
    listed: Option<Vec<Vec<u8>>>,
    Splitting { separator, columns, batch }: Splitting,
) -> BoxStream<'static, Result<Input, Failure>> {
    let batches = match listed {
        Some(listed) => stream::iter([Ok(listed)]).boxed(),
        None => ReceiverStream::new(stdin_records(separator)).boxed(),
    };
    let records =
        batches.map_ok(|records| stream::iter(records).map(Ok::<_, Failure>)).try_flatten();
    let rows = records.map(move |record| split(record?, columns.as_ref()));
    rows.try_chunks(batch).map_err(|error| error.1).boxed()
}

/// Splits a record into columns and trims them, as GNU parallel does.
fn split(record: Vec<u8>, columns: Option<&Regex>) -> Result<Vec<Text>, Failure> {
    if record.contains(&0) {
        return Err(
            Failure::usage("an input contains a zero byte").hint("use -0 after `find -print0`")
        );
    }
    let Some(columns) = columns else { return Ok(vec![Text(record)]) };
    let text = String::from_utf8(record).map_err(|error| {
        Failure::usage("--colsep needs UTF-8").cause(error).hint("save the input as UTF-8")
    })?;
    Ok(columns.split(&text).map(|column| Text(column.trim().into())).collect())
}
