//! `althing txn retry`, `redirect` and `settle`: the ways out for a transaction that is stuck.

use althing::services::{Operation, Repair};
use clap::{ArgGroup, Args};
use serde_json::json;

use super::{coordinator, not_found, print_if_json};
use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::input;
use crate::outcome::Outcome;
use crate::output::{confirm, warn};

type Call = (Operation, usize);

#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
struct Selection {
    /// Transaction ID
    id: Option<String>,
    /// All unfinished transactions to which it applies
    #[arg(long)]
    all: bool,
}

/// Arguments of `althing txn retry`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  althing txn retry --all
  althing txn retry order-17 --header \"authorization=Bearer $TOKEN\"")]
pub(crate) struct RetryArguments {
    #[command(flatten)]
    selection: Selection,
    /// First set this header, or the one in @FILE; can be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    header: Vec<String>,
    /// The start of the addresses that get the header [default: the host of the due call]
    #[arg(long, value_name = "ADDRESS", requires = "header")]
    service: Option<String>,
}

/// Arguments of `althing txn redirect`.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("old").required(true)), after_help = "\
The new address gets the headers of the step.

Examples:
  althing txn redirect order-17 --call undo:1 --to http://bank/refunds
  althing txn redirect --all --from http://bank:8000 --to http://bank:8080")]
pub(crate) struct RedirectArguments {
    #[command(flatten)]
    selection: Selection,
    /// Replace the whole address of this call, such as undo:1
    #[arg(long, value_name = "OPERATION:STEP", value_parser = parse_call)]
    #[arg(group = "old", conflicts_with = "all")]
    call: Option<Call>,
    /// Replace this start of each address
    #[arg(long, value_name = "ADDRESS", group = "old")]
    from: Option<String>,
    /// The replacement
    #[arg(long, value_name = "ADDRESS")]
    to: String,
}

/// Arguments of `althing txn settle`.
#[derive(Args, Debug)]
#[command(after_help = "\
The transaction goes on as if the service had answered with success. A task that waits is withdrawn.
An attempt that may still run gets a warning, so settle first, and do the work by hand then.

Example:
  althing txn settle order-17 --call undo:1 --reason 'refunded by bank transfer'")]
pub(crate) struct SettleArguments {
    /// Transaction ID
    id: String,
    /// The call whose work is done, such as undo:1
    #[arg(long, value_name = "OPERATION:STEP", value_parser = parse_call)]
    call: Call,
    /// What was done instead; the transaction keeps it
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// The step's result, if a later step needs it
    #[arg(long, value_name = "JSON")]
    result: Option<String>,
    /// Count the call as refused instead, which undoes the saga
    #[arg(long, conflicts_with = "result")]
    refused: bool,
}

pub(super) async fn retry(
    global: &GlobalArguments,
    RetryArguments { selection, header, service }: RetryArguments,
) -> Result<Outcome, Failure> {
    let repair = match &header[..] {
        [] => Repair::retry(),
        _ if selection.all && service.is_none() => {
            return Err(Failure::usage("every service would get this header")
                .hint("add --service, as in --service http://bank"));
        }
        given => {
            let headers: Result<Vec<_>, _> = given.iter().map(|it| read_header(it)).collect();
            Repair::set_headers(service.as_deref(), headers?)
        }
    };
    apply(global, selection.id, &repair, "retried").await
}

pub(super) async fn redirect(
    global: &GlobalArguments,
    RedirectArguments { selection, call, from, to }: RedirectArguments,
) -> Result<Outcome, Failure> {
    let repair = match call {
        Some((operation, step)) => Repair::redirect(operation, step, input::trim(&to)),
        None => Repair::move_service(input::trim(&from.unwrap_or_default()), input::trim(&to)),
    };
    apply(global, selection.id, &repair, "redirected").await
}

pub(super) async fn settle(
    global: &GlobalArguments,
    SettleArguments { id, call: (operation, step), reason, result, refused }: SettleArguments,
) -> Result<Outcome, Failure> {
    let repair = match refused {
        true => Repair::refuse(operation, step, &reason),
        false => Repair::settle(operation, step, &reason, result.as_deref()),
    };
    apply(global, Some(id), &repair, "settled").await
}

async fn apply(
    global: &GlobalArguments,
    id: Option<String>,
    repair: &Repair,
    done: &str,
) -> Result<Outcome, Failure> {
    global.store.name_at_exit();
    let coordinator = coordinator(global).await?;
    let mut unanswered = Vec::new();
    let count = match &id {
        Some(id) => {
            coordinator.status(id).await?.ok_or_else(|| not_found(id))?;
            let repaired = coordinator.repair_and_report(id, repair).await?;
            unanswered.extend(
                repaired.unanswered.iter().map(|(operation, step)| format!("{operation}:{step}")),
            );
            1
        }
        None => coordinator.repair_all(repair).await?,
    };
    let subject = match (id, count) {
        (Some(id), _) => format!("`{id}`"),
        (None, 0) => return Err(Failure::new(Kind::NotFound, "it applies to no transaction")),
        (None, 1) => "1 transaction".to_owned(),
        (None, _) => format!("{count} transactions"),
    };
    confirm(global.format(), &format!("{done} {subject}"));
    if unanswered.is_empty() {
        return print_if_json(global, &json!({ done: count }));
    }

    let calls = unanswered.join(" and ");
    warn(&format!(
        "an attempt at {calls} has no answer, and can still take effect; check its service"
    ));
    print_if_json(global, &json!({ done: count, "unanswered": unanswered }))
}

/// The error of a value parser would quote the secret.
fn read_header(given: &str) -> Result<(String, String), Failure> {
    let line = match given.strip_prefix('@') {
        Some(file) => input::read_file_or_stdin(file.as_ref()).map_err(|error| {
            Failure::new(Kind::Other, format!("cannot read {file}")).cause(error)
        })?,
        None => given.to_owned(),
    };
    input::parse_header(&line).map_err(|cause| Failure::usage("invalid --header").cause(cause))
}

fn parse_call(text: &str) -> Result<Call, &'static str> {
    let parse = |(operation, step): (&str, &str)| {
        operation.trim().parse().ok().zip(step.trim().parse().ok())
    };
    let call = input::normalize(text).split_once(':').and_then(parse);
    call.ok_or("expected do, undo, confirm or cancel, and a step from 0, as in undo:1")
}
