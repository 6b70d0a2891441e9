//! The sagas and TCC transactions, with the unfinished ones first.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use althing::Error;
use althing::services::{Census, FailingCall, Status, Workflow};
use maud::{Html, html};

use crate::html::chart;
use crate::html::command::Command;
use crate::html::format::{line, number, quoted};
use crate::html::parts::{self, Tone, badge, named_link, notice, show};
use crate::html::table::{Row, cells, table, text, word};
use crate::section::Section;
use crate::servers::Servers;
use crate::view::View;

struct Sagas {
    /// Those with a failing call, then the unfinished ones, each with the newest first.
    all: Vec<Arc<Saga>>,
    census: Census<Saga>,
    has_coordinator: bool,
}

pub(super) struct Saga {
    id: String,
    pub(super) kind: &'static str,
    state: &'static str,
    pub(super) began: SystemTime,
    /// The number of branches that have responded, and of all.
    branches: (u64, u64),
    failure: Option<String>,
    /// Whether it is being undone or confirmed, which cancelling does not change.
    pub(super) is_decided: bool,
}

impl Saga {
    pub(super) fn new(status: &Status) -> Self {
        let transaction = &status.transaction;
        let (settled, all) = transaction.work.progress();
        Self {
            id: status.id.clone(),
            kind: if matches!(transaction.work, Workflow::Saga { .. }) { "Saga" } else { "TCC" },
            state: status.state,
            began: time(transaction.began),
            branches: (settled as u64, all as u64),
            failure: transaction.trouble.first().map(describe),
            is_decided: match &transaction.work {
                Workflow::Saga { is_cancelled, answers, .. } => {
                    *is_cancelled || answers.iter().any(|it| it.2)
                }
                Workflow::Tcc { is_confirmed, .. } => is_confirmed.is_some(),
            },
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        matches!(self.state, "done" | "undone")
    }

    pub(super) fn state(&self, view: &View) -> Html {
        match self.state {
            "done" => badge(Tone::Good, t!(view, "Done", "已完成")),
            "undone" => badge(Tone::Plain, t!(view, "Undone", "已撤销")),
            _ if self.is_decided && self.kind == "Saga" => badge(
                if self.failure.is_some() { Tone::Bad } else { Tone::Active },
                t!(view, "Undoing", "撤销中"),
            ),
            _ if self.failure.is_some() => badge(Tone::Bad, t!(view, "Retrying", "重试中")),
            "open" => badge(Tone::Active, t!(view, "Open", "未决定")),
            _ => badge(Tone::Active, t!(view, "Running", "进行中")),
        }
    }
}

pub(super) fn time(unix_seconds: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(unix_seconds.min(1 << 40))
}

/// Names the operation too, because a step and its undoing can fail alike.
pub(super) fn describe(call: &FailingCall) -> String {
    line(format!("{:?}: {}", call.operation, call.error))
}

fn summarize(id: &str, status: Result<Status, Error>) -> Saga {
    status.map(|it| Saga::new(&it)).unwrap_or_else(|error| Saga {
        id: id.to_owned(),
        kind: "–",
        state: "open",
        began: SystemTime::now(),
        branches: (0, 0),
        failure: Some(line(error.message())),
        is_decided: true,
    })
}

async fn load(
    servers: Arc<Servers>,
    prefix: String,
    last: Option<Arc<Sagas>>,
) -> Result<Sagas, Error> {
    let coordinator = servers.health.coordinator().await?;
    let census =
        Census::take(coordinator, Some(&prefix), last.as_ref().map(|it| &it.census), summarize)
            .await?;
    let mut all = Vec::from_iter(census.all().map(|it| it.1.clone()));
    let rank = |it: &Saga| (it.is_finished(), it.failure.is_none(), std::cmp::Reverse(it.began));
    all.sort_by(|one, other| (rank(one), &one.id).cmp(&(rank(other), &other.id)));
    let is_needed = all.first().is_some_and(|it| !it.is_finished());
    Ok(Sagas { has_coordinator: !is_needed || coordinator.is_running().await?, all, census })
}

pub(super) async fn page(view: &View) -> Html {
    let row = |saga: &Arc<Saga>| {
        let (settled, all) = saga.branches;
        let tone = if saga.state == "undone" { Tone::Plain } else { Tone::Good };
        let cells = cells![
            named_link(&view.link_to("saga", &saga.id), &saga.id),
            html! { span.soft { (saga.kind) } },
            saga.state(view),
            html! { (chart::bar(&[(settled, tone)], all)) (settled) span.soft { " / " (all) } },
            view.time(saga.began),
            saga.failure.as_ref().map(quoted).unwrap_or_default(),
        ];
        Row::new(&saga.id, cells)
    };
    let columns = [
        text("ID", "ID"),
        word("Kind", "类型"),
        word("State", "状态"),
        word("Steps", "步骤"),
        word("Began", "开始时间"),
        text("Last error", "最近的错误"),
    ];
    let first = Command::on_engine(view, "txn submit").argument("order-17").argument("saga.json");
    let content = |sagas: &Sagas| {
        let (shown, pager) = parts::page_by_position(view, &sagas.all);
        let read = number(sagas.all.len());
        html! {
            @if !sagas.has_coordinator {
                (notice(Tone::Bad, &no_coordinator(view), html! { code { "althing txn serve" } }))
            }
            (parts::search(view, &t!(view, "Start of an ID", "ID 的前缀")))
            @if sagas.census.has_unread || sagas.census.has_unlisted {
                p.note {
                    (t!(
                        view,
                        "{read} are read so far. A search reaches the others.",
                        "目前已读取 {read} 个，其余的可通过搜索找到。",
                    ))
                }
            }
            @if shown.is_empty() {
                (parts::empty(view, &t!(view, "There are no sagas", "还没有 Saga 事务"),
                    &t!(view,
                        "A saga calls services, and undoes its steps if one refuses. Submit one:",
                        "Saga 依次调用多个服务，任何一个拒绝时就撤销已完成的步骤。提交一个："), &first))
            }
            (table(view, columns, shown.iter().map(row)))
            (pager)
        }
    };
    html! {
        (show(view, &view.read(Section::SAGAS, view.search().to_owned(), load).await, content))
        (Command::on_engine(view, "txn list").footer(view))
    }
}

fn no_coordinator(view: &View) -> String {
    t!(view, "No coordinator is running, so nothing proceeds", "没有协调者在运行，事务无法推进")
}
