//! One saga or TCC transaction, with the state of each step.

use std::sync::Arc;
use std::time::SystemTime;

use althing::Error;
use althing::services::{Operation, Transaction, without_secrets};
use maud::{Html, html};

use super::require;
use super::sagas::{Saga, describe, time};
use crate::actions::{self, Verb};
use crate::html::command::Command;
use crate::html::format::{line, quoted};
use crate::html::parts::{self, Tone, badge, show};
use crate::html::table::{Row, cells, table, text, word};
use crate::section::Section;
use crate::servers::Servers;
use crate::view::View;

struct Details {
    saga: Saga,
    steps: Vec<Step>,
    reason: Option<String>,
    interventions: Vec<(SystemTime, String)>,
}

struct Step {
    number: usize,
    state: &'static str,
    /// The address of the due call, or else of the step.
    service: String,
    error: Option<String>,
    due: Option<Operation>,
}

async fn load(
    servers: Arc<Servers>,
    id: String,
    _: Option<Arc<Details>>,
) -> Result<Details, Error> {
    let status = require(servers.health.coordinator().await?.status(&id).await?, "transaction")?;
    let Transaction { work, trouble, reason, interventions, .. } = &status.transaction;
    let due = work.due_calls();
    let step = |(number, (state, address))| {
        let due = due.iter().find(|it| it.1 == number);
        let service = line(without_secrets(due.map_or(address, |it| it.2)));
        let error = trouble.iter().find(|it| it.branch == number).map(describe);
        Step { number, state, service, error, due: due.map(|it| it.0) }
    };
    Ok(Details {
        saga: Saga::new(&status),
        steps: work.branch_states().into_iter().enumerate().map(step).collect(),
        reason: reason.as_ref().map(line),
        interventions: interventions.iter().map(|it| (time(it.time), line(&it.note))).collect(),
    })
}

pub(super) async fn page(view: &View) -> Html {
    let id = view.query.get("name");
    let columns = [
        word("Step", "步骤"),
        word("State", "状态"),
        text("Service", "服务"),
        text("Last error", "最近的错误"),
    ];
    let content = |Details { saga, steps, reason, interventions }: &Details| {
        let (shown, pager) = parts::page_by_position(view, steps);
        html! {
            (parts::facts(&[
                (t!(view, "State", "状态"), saga.state(view)),
                (t!(view, "Kind", "类型"), html! { (saga.kind) }),
                (t!(view, "Began", "开始时间"), view.time(saga.began)),
            ]))
            @if let Some(reason) = reason { p { (t!(view, "Reason: ", "原因：")) (quoted(reason)) } }
            (table(view, columns, shown.iter().map(|it| row(view, id, it))))
            (pager)
            @if !interventions.is_empty() { h2 { (t!(view, "Changes by hand", "人工操作")) } }
            @for (time, note) in interventions { p { (view.time(*time)) " " (quoted(note)) } }
            div.row {
                @if steps.iter().any(|it| it.error.is_some()) {
                    (actions::button(view, Verb::RetrySaga, &[("name", id)]))
                }
                @if saga.is_finished() {
                    (actions::button(view, Verb::ForgetSaga, &[("name", id)]))
                } @else if !saga.is_decided {
                    (actions::button(view, Verb::CancelSaga, &[("name", id)]))
                }
            }
        }
    };
    html! {
        (show(view, &view.read(Section::SAGAS, id.to_owned(), load).await, content))
        (Command::on_engine(view, "txn show").argument(id).footer(view))
    }
}

fn row(view: &View, id: &str, step: &Step) -> Row<4> {
    let state = match step.state {
        "open" => badge(Tone::Plain, t!(view, "Open", "待执行")),
        "refused" => badge(Tone::Warm, t!(view, "Refused", "被拒绝")),
        "undone" => badge(Tone::Plain, t!(view, "Undone", "已撤销")),
        "unknown" => badge(Tone::Warm, t!(view, "Unknown", "结果未知")),
        "settled" => badge(Tone::Good, t!(view, "Settled", "已了结")),
        _ => badge(Tone::Good, t!(view, "Done", "已完成")),
    };
    let ways_out = |operation: Operation| {
        let operation = operation.to_string();
        let number = step.number.to_string();
        let call = [("name", id), ("operation", &operation), ("step", &number)];
        html! {
            div.row {
                (actions::button(view, Verb::RedirectSaga, &call))
                (actions::button(view, Verb::SettleSaga, &call))
            }
        }
    };
    let trouble = html! {
        @if let Some(error) = &step.error {
            (quoted(error)) (step.due.map(ways_out).unwrap_or_default())
        }
    };
    Row::new(step.number, cells![step.number, state, quoted(&step.service), trouble])
}
