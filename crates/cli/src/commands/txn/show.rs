//! The output of `althing txn list` and `althing txn show`.

use althing::services::{FailingCall, Operation, Status, Workflow};

use super::list_json;
use crate::failure::Failure;
use crate::outcome::Outcome;
use crate::output::{self, Format, print, print_escaped, print_json, print_line, redact};

/// Prints one line per transaction.
pub(super) fn list(format: Format, found: &[Status]) -> Result<Outcome, Failure> {
    match format {
        Format::Json => {
            print_json(list_json(found))?;
        }
        Format::Raw => {
            for status in found {
                print_line(format!("{}\t{}", status.id, status.state))?;
            }
        }
        Format::Table => {
            let mut table = output::table(&["name", "kind", "state", "settled", "last error"]);
            for status in found {
                let (kind, done, all) = progress(&status.transaction.work);
                let settled = format!("{done}/{all}");
                let trouble = status.transaction.trouble.first();
                let trouble = trouble.map_or("", |trouble| trouble.error.as_str());
                table.add_row([&status.id, kind, status.state, &settled, trouble]);
            }
            print(output::table_text(&table).as_bytes())?;
        }
    }
    Ok(Outcome::Done)
}

/// Prints one transaction with the state of each step or reservation.
pub(super) fn details(format: Format, status: &Status) -> Result<Outcome, Failure> {
    if format == Format::Json {
        print_json(status.to_json())?;
        return Ok(Outcome::Done);
    }
    print_escaped(&format!("{}: {}", status.id, status.state))?;
    for (number, (state, url)) in status.transaction.work.branch_states().into_iter().enumerate() {
        print_escaped(&format!("{number}  {state:<8}{}", redact(url)))?;
    }
    for FailingCall { operation, branch, error } in &status.transaction.trouble {
        print_escaped(&format!("{branch}  cannot be {}: {error}", past_participle(*operation)))?;
    }
    Ok(Outcome::Done)
}

const fn past_participle(operation: Operation) -> &'static str {
    match operation {
        Operation::Do => "done",
        Operation::Undo => "undone",
        Operation::Confirm => "confirmed",
        Operation::Cancel => "cancelled",
    }
}

/// Returns the transaction's kind, its number of settled branches, and its total number of
/// branches.
fn progress(work: &Workflow) -> (&'static str, usize, usize) {
    let kind = if matches!(work, Workflow::Saga { .. }) { "saga" } else { "tcc" };
    let states = work.branch_states();
    (kind, states.iter().filter(|(state, _)| *state != "open").count(), states.len())
}
