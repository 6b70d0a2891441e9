//! Turns the lines of standard input, or listed words, into the inputs of tasks.

use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use regex_lite::Regex;
use tokio::time::{Instant, timeout_at};
use tokio_stream::wrappers::ReceiverStream;

use super::command::{Input, Text, rows};
use super::template::{Template, Values};
use crate::failure::Failure;
use crate::input::{Separator, stdin_records};

/// The time and the number of bytes up to which inputs are checked before the first task. Standard
/// input may never end.
const CHECK_AHEAD_MAX: (Duration, usize) = (Duration::from_secs(2), 64 << 20);

/// The input of each task.
pub(super) type Inputs = BoxStream<'static, Result<Input, Failure>>;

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
) -> Inputs {
    let batches = match listed {
        Some(listed) => stream::iter([Ok(listed)]).boxed(),
        None => ReceiverStream::new(stdin_records(separator)).boxed(),
    };
    let records =
        batches.map_ok(|records| stream::iter(records).map(Ok::<_, Failure>)).try_flatten();
    let rows = records.map(move |record| split(record?, columns.as_ref()));
    rows.try_chunks(batch).map_err(|error| error.1).boxed()
}

/// Fails if `template` refuses one of the first inputs. A later one fails its own task.
pub(super) async fn check_ahead(inputs: Inputs, template: &Template) -> Result<Inputs, Failure> {
    let (mut inputs, mut checked, mut bytes) = (inputs.fuse(), Vec::new(), 0);
    let (deadline, is_needed) = (Instant::now() + CHECK_AHEAD_MAX.0, template.restricts_inputs());
    while is_needed && bytes < CHECK_AHEAD_MAX.1 {
        let Ok(Some(input)) = timeout_at(deadline, inputs.next()).await else { break };
        let input = input?;
        template.expand(Values { rows: &rows(&input), sequence: 1, slot: 1 })?;
        bytes += input.iter().flatten().map(|it| it.0.len() + 2 * size_of::<Text>()).sum::<usize>();
        checked.push(Ok(input));
    }
    Ok(stream::iter(checked).chain(inputs).boxed())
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
