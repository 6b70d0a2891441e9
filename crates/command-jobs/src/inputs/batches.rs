//! Puts several inputs into one task.

use std::collections::VecDeque;

use crate::Invalid;
use crate::stored::{Input, Text};
use crate::template::{Expanded, Row, Template, Values};

/// The size up to which inputs fill a command. Linux limits one argument, and so a script, to
/// 128 KiB.
const COMMAND_BYTES_MAX: usize = 96 << 10;
/// The bytes that an argument needs beside its text: a pointer, its terminating zero, and the name
/// of its variable.
const ARGUMENT_OVERHEAD_BYTES: usize = 16;

/// How many inputs a task has.
pub(super) enum Batching {
    Count(usize),
    /// As many as fit. The last ones are spread over the slots.
    Fill {
        template: Template,
        slots: u32,
    },
}

/// Returns the tasks. With `is_flat`, the inputs of each become the columns of one.
pub(super) fn split(
    rows: impl Iterator<Item = Result<Row, Invalid>>,
    batching: Batching,
    is_flat: bool,
) -> impl Iterator<Item = Result<Input, Invalid>> {
    let mut rows = rows.fuse();
    let mut batch = Vec::new();
    let mut ready = VecDeque::new();
    let mut bytes = 0;

    let batches = std::iter::from_fn(move || {
        while ready.is_empty() {
            match (rows.next(), &batching) {
                (Some(Err(failure)), _) => return Some(Err(failure)),
                (Some(Ok(row)), Batching::Count(count)) => {
                    batch.push(row);
                    ready.extend((batch.len() == *count).then(|| std::mem::take(&mut batch)));
                }
                (Some(Ok(row)), Batching::Fill { template, .. }) => {
                    let size = added_size(template, &row, is_flat);
                    if bytes + size > COMMAND_BYTES_MAX && !batch.is_empty() {
                        ready.push_back(std::mem::take(&mut batch));
                        bytes = 0;
                    }
                    bytes += size;
                    batch.push(row);
                }
                (None, _) if batch.is_empty() => return None,
                (None, Batching::Count(_)) => ready.push_back(std::mem::take(&mut batch)),
                (None, Batching::Fill { slots, .. }) => {
                    let last = std::mem::take(&mut batch);
                    ready.extend(
                        last.chunks(last.len().div_ceil(*slots as usize)).map(<[_]>::to_vec),
                    );
                }
            }
        }
        ready.pop_front().map(Ok)
    });

    let to_input = move |batch: Vec<Row>| -> Input {
        let batch = if is_flat { vec![batch.concat()] } else { batch };
        batch.into_iter().map(|row| row.into_iter().map(Text).collect()).collect()
    };
    batches.map(move |batch| batch.map(to_input))
}

/// Returns how much one more input adds to a command, or to the stored task if that is more.
fn added_size(template: &Template, row: &Row, is_flat: bool) -> usize {
    let size = |count: usize| {
        let batch = vec![row.clone(); count];
        let batch = if is_flat { vec![batch.concat()] } else { batch };
        // A refused input is reported with its task.
        let Expanded { words, variables } =
            template.expand(Values::new(&batch, 1, 1)).unwrap_or_default();
        let variables = variables.iter().map(|(name, value)| name.len() + value.len());
        words
            .iter()
            .map(|word| word.len())
            .chain(variables)
            .map(|bytes| bytes + ARGUMENT_OVERHEAD_BYTES)
            .sum::<usize>()
    };
    size(2)
        .saturating_sub(size(1))
        .max(row.iter().map(|value| value.len() + ARGUMENT_OVERHEAD_BYTES).sum())
}
