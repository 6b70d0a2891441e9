//! The sagas and TCC transactions, with the unfinished ones first.

use std::collections::HashMap;
use std::error::Error as _;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use althing::services::{Coordinator, FailingCall, Status, Workflow};
use althing::{Error, Page};
use maud::{Markup, html};

use super::finding::{Finding, Survey};
use crate::cache;
use crate::html::chart;
use crate::html::command::Command;
use crate::html::format::{Since, line, number, quoted};
use crate::html::parts::{self, Tone, badge, named_link, notice, show};
use crate::html::table::{Row, cells, table, text, word};
use crate::section::Section;
use crate::servers::Servers;
use crate::view::{Missing, View};

/// The number of IDs that are listed. Finished transactions stay for a week.
const LISTED_MAX: usize = 20_000;
/// The number of new or changed transactions that one read takes in.
const READ_MAX: usize = 500;

struct Sagas {
    /// Those with a failing call, then the unfinished ones, each with the newest first.
    all: Vec<Arc<Saga>>,
    /// Whether some are not read yet, or not even listed.
    is_partial: bool,
    has_coordinator: bool,
}

pub(super) struct Saga {
    id: String,
    revision: u64,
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
    pub(super) fn new(status: &Status, revision: u64) -> Self {
        let transaction = &status.transaction;
        let states = status.transaction.work.branch_states();
        Self {
            id: status.id.clone(),
            revision,
            kind: if matches!(transaction.work, Workflow::Saga { .. }) { "Saga" } else { "TCC" },
            state: status.state,
            began: SystemTime::UNIX_EPOCH + Duration::from_secs(transaction.began.min(1 << 40)),
            branches: (
                states.iter().filter(|it| it.0 != "open").count() as u64,
                states.len() as u64,
            ),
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

    pub(super) fn state(&self, view: &View) -> Markup {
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

/// Names the operation too, because a step and its undoing can fail alike.
pub(super) fn describe(call: &FailingCall) -> String {
    line(format!("{:?}: {}", call.operation, call.error))
}

async fn read_one(
    coordinator: &Coordinator,
    id: String,
    revision: u64,
) -> Result<Option<Arc<Saga>>, Error> {
    match coordinator.status(&id).await {
        // One record that cannot be decoded must not hide the others.
        Err(error) if error.source().is_some_and(|it| it.is::<serde_json::Error>()) => {
            let kind = "–";
            let state = "open";
            let began = SystemTime::now();
            let failure = Some(line(error.message()));
            Ok(Some(Arc::new(Saga {
                id,
                revision,
                kind,
                state,
                began,
                branches: (0, 0),
                failure,
                is_decided: true,
            })))
        }
        status => Ok(status?.map(|it| Arc::new(Saga::new(&it, revision)))),
    }
}

/// Lists the IDs with their revisions, and reads only the transactions that have changed.
async fn load(
    servers: Arc<Servers>,
    prefix: String,
    last: Option<Arc<Sagas>>,
) -> Result<Sagas, Error> {
    let coordinator = servers.coordinator().await?;
    let mut ids = Vec::new();
    let mut page = Some(Page::new(prefix, Page::LIMIT_MAX));
    while let Some(current) = page.take_if(|_| ids.len() < LISTED_MAX) {
        let found = coordinator.list_ids(&current).await?;
        page = found.get(Page::LIMIT_MAX - 1).map(|it| current.after(&it.0));
        ids.extend(found);
    }
    let known: HashMap<_, _> = last.iter().flat_map(|it| &it.all).map(|it| (&it.id, it)).collect();
    let mut all = Vec::new();
    let mut changed = Vec::new();
    for (id, revision) in ids {
        match known.get(&id).filter(|it| it.revision == revision) {
            Some(saga) => all.push(Arc::clone(saga)),
            None => changed.push((id, revision)),
        }
    }
    // What has changed last is most likely unfinished.
    changed.sort_by_key(|it| std::cmp::Reverse(it.1));
    let is_partial = page.is_some() || changed.len() > READ_MAX;
    let requests =
        changed.into_iter().take(READ_MAX).map(|it| read_one(coordinator, it.0, it.1)).collect();
    all.extend(cache::all(requests).await?.into_iter().flatten());
    let rank = |it: &Saga| (it.is_finished(), it.failure.is_none(), std::cmp::Reverse(it.began));
    all.sort_by(|one, other| (rank(one), &one.id).cmp(&(rank(other), &other.id)));
    let is_needed = all.first().is_some_and(|it| !it.is_finished());
    Ok(Sagas { has_coordinator: !is_needed || coordinator.is_running().await?, all, is_partial })
}

pub(super) async fn page(view: &View) -> Markup {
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
            @if sagas.is_partial {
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

pub(super) async fn survey(view: &View) -> Result<Survey, Missing> {
    let sagas = view.read(Section::SAGAS, String::new(), load).await?;
    let finding = |saga: &Arc<Saga>| {
        let problem = t!(view, "A call keeps failing", "调用持续失败");
        let finding = Finding::new(Tone::Bad, &view.link_to("saga", &saga.id), &saga.id, problem)
            .why(saga.failure.clone()?);
        let command = Command::on_engine(view, "txn show").argument(&saga.id);
        Some(finding.since(saga.began.elapsed().ok().map(Since::Exactly)).command(command))
    };
    let mut findings: Vec<_> = sagas.all.iter().filter_map(finding).collect();
    if !sagas.has_coordinator {
        let finding = Finding::new(Tone::Bad, &view.link("sagas", &[]), "", no_coordinator(view));
        findings.insert(0, finding.command(Command::on_engine(view, "txn serve")));
    }
    if sagas.is_partial {
        findings.push(Finding::incomplete(view, "sagas", sagas.all.len()));
    }
    let ended = sagas.all.iter().filter(|it| it.is_finished()).count();
    let open = number(sagas.all.len() - ended);
    let ended = number(ended);
    Ok(Survey {
        summary: t!(view, "{open} running, {ended} ended", "{open} 个进行中，{ended} 个已结束"),
        chart: None,
        findings,
    })
}
