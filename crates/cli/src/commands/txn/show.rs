//! The output of `althing txn list` and `althing txn show`.

use std::time::{Duration, UNIX_EPOCH};

use althing::services::{
    Awaited, Coordinator, FailingCall, Operation, Status, Workflow, without_secrets,
};

use super::listing::list_json;
use super::not_found;
use crate::failure::{Failure, Kind};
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
                let work = &status.transaction.work;
                let kind = if matches!(work, Workflow::Saga { .. }) { "saga" } else { "tcc" };
                let (done, all) = work.progress();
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
    let transaction = &status.transaction;
    let due = transaction.work.due_calls();
    for FailingCall { operation, branch, error } in &transaction.trouble {
        print_escaped(&format!("{branch}  cannot be {}: {error}", past_participle(*operation)))?;
        if let Some((.., address)) = due.iter().find(|it| it.1 == *branch) {
            print_escaped(&format!("   {operation}:{branch} calls {}", without_secrets(address)))?;
        }
    }
    for call in &transaction.waiting {
        let until =
            call.until.and_then(|seconds| UNIX_EPOCH.checked_add(Duration::from_secs(seconds)));
        let until = until.map(|time| format!(" until {}", humantime::format_rfc3339(time)));
        let awaited = match call.awaits {
            Awaited::Callback => " for its callback",
            Awaited::Service => " behind other calls that its service has not answered",
            _ => "",
        };
        print_escaped(&format!("{}  waits{awaited}{}", call.branch, until.unwrap_or_default()))?;
    }
    if let Some(reason) = &transaction.reason {
        print_escaped(&format!("reason: {reason}"))?;
    }
    for intervention in &transaction.interventions {
        print_escaped(&format!("by hand: {}", intervention.note))?;
    }
    Ok(Outcome::Done)
}

/// Waits for the end of a transaction, and prints it. The exit code tells its outcome.
pub(super) async fn outcome(
    format: Format,
    coordinator: &Coordinator,
    id: &str,
    limit: Duration,
) -> Result<Outcome, Failure> {
    let status = coordinator.wait(id, limit).await?.ok_or_else(|| not_found(id))?;
    details(format, &status)?;
    let hint = match status.state {
        "done" => return Ok(Outcome::Done),
        "undone" => return Ok(Outcome::CompareFailed),
        _ if coordinator.is_running().await? => format!("it goes on; see `althing txn show {id}`"),
        _ => "no coordinator runs; start `althing txn serve`".to_owned(),
    };
    Err(Failure::new(Kind::Busy, format!("transaction {id} has not finished")).hint(hint))
}

const fn past_participle(operation: Operation) -> &'static str {
    match operation {
        Operation::Do => "done",
        Operation::Undo => "undone",
        Operation::Confirm => "confirmed",
        Operation::Cancel => "cancelled",
    }
}
