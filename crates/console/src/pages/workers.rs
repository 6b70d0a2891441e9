//! All workers, and what each runs.

use std::collections::BTreeSet;
use std::sync::Arc;

use althing::queue::engine::{BATCH_BYTES_MAX, BATCH_MESSAGES_MAX};
use althing::queue::{GroupName, Peeked, Stage};
use althing::work::roster::{self, Entry, Source};
use althing::{Error, ErrorKind};
use maud::{Html, html};

use super::listing::{Item, scan};
use super::queues::fields;
use super::{message, messages};
use crate::cache;
use crate::html::command::Command;
use crate::html::format::{line, quoted};
use crate::html::parts::{self, Tone, alarming, badge, named_link, show};
use crate::html::table::{Row, cells, figure, table, text, word};
use crate::section::Section;
use crate::servers::Servers;
use crate::view::{ROWS, View, contains};

/// The number of one worker's attempts that are named.
const ATTEMPTS_SHOWN: usize = 5;

struct Workers {
    page: Vec<Entry>,
    total: usize,
    /// The messages whose attempts have a record, with the oldest first.
    running: Vec<(GroupName, Item)>,
}

pub(super) async fn page(view: &View) -> Html {
    let read = view.read(Section::WORKERS, (view.search().to_owned(), view.offset()), load).await;
    let columns = [
        text("Worker", "工作进程"),
        word("State", "状态"),
        figure("Slots in use", "占用槽位"),
        text("Works for", "服务于"),
        figure("Failed lately", "近期失败"),
        text("Running", "正在执行"),
    ];
    let first = Command::on_engine(view, "queue run").argument("demo").followed_by(" -- cat");
    let content = |workers: &Workers| {
        html! {
            (parts::search(view, &t!(view, "Part of a machine or a queue", "机器或队列名的一部分")))
            @if workers.page.is_empty() {
                (parts::empty(view, &t!(view, "No worker runs", "没有工作进程"),
                    &t!(view, "A worker runs messages, tasks, jobs or schedules. Try one:",
                        "工作进程执行消息、任务、作业或定时任务。试一试："), &first))
            }
            (table(view, columns, workers.page.iter().map(|it| row(view, it, workers))))
            (parts::position_pager(view, workers.total))
            p.note { (t!(view,
                "An attempt is named after 5 seconds. A killed worker stays for up to a minute.",
                "运行满 5 秒的尝试才会列出。被强制终止的进程最多保留一分钟。")) }
        }
    };
    html! { (show(view, &read, content)) (Command::on_engine(view, "worker list").footer(view)) }
}

pub(super) fn state(view: &View, is_draining: bool, running: usize) -> Html {
    match running {
        _ if is_draining => badge(Tone::Warm, t!(view, "Draining", "正在退出")),
        0 => badge(Tone::Plain, t!(view, "Idle", "空闲")),
        _ => badge(Tone::Good, t!(view, "Working", "工作中")),
    }
}

async fn load(
    servers: Arc<Servers>,
    (sought, offset): (String, usize),
    _: Option<Arc<Workers>>,
) -> Result<Workers, Error> {
    let mut all = roster::list(servers.althing().await?).await?;
    all.retain(|it| {
        contains(&it.name(), &sought) || it.sources.iter().any(|it| contains(&it.name, &sought))
    });
    let total = all.len();
    let page = Vec::from_iter(all.into_iter().skip(offset).take(ROWS));
    let busy = page.iter().flat_map(|it| &it.sources).filter(|it| it.running > 0);
    let groups = BTreeSet::from_iter(busy.flat_map(Source::groups));
    let running = cache::all(groups.iter().map(|it| running_in(&servers, it)).collect()).await?;
    let mut running = Vec::from_iter(running.into_iter().flatten());
    running.sort_by_key(|(_, item)| item.running.as_ref().map(|it| it.1));
    Ok(Workers { page, total, running })
}

async fn running_in(servers: &Servers, name: &GroupName) -> Result<Vec<(GroupName, Item)>, Error> {
    let mut items = Vec::new();
    let add = |it: Peeked| {
        items.extend(it.running_attempt().map(|_| (name.clone(), Item::new(Stage::Leased, &it))))
    };
    let limits = (BATCH_MESSAGES_MAX, BATCH_BYTES_MAX);
    match scan(&servers.queue(name).await?, Stage::Leased, None, limits, add).await {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(items),
    }
}

fn row(view: &View, worker: &Entry, workers: &Workers) -> Row<6> {
    let name = worker.name();
    let sources = &worker.sources;
    let running = sources.iter().map(|it| it.running).fold(0, usize::saturating_add);
    let recent = || sources.iter().flat_map(|it| &it.recent);
    let failed: u64 = recent().map(|it| u64::from(it.failed)).sum();
    let ended = failed + recent().map(|it| u64::from(it.done)).sum::<u64>();
    let attempts = workers.running.iter().filter_map(|(group, item)| {
        let (_, start) = item.running.as_ref().filter(|it| it.0 == name)?;
        let link = message::link(view, group, item.id.as_ref()?);
        let is_own = sources.iter().flat_map(Source::groups).any(|it| it == *group);
        is_own.then(
            || html! { div { (messages::call(item)) " " a href=(link) { (view.time(*start)) } } },
        )
    });
    let cells = cells![
        html! { span.name { (quoted(line(&name))) } },
        state(view, worker.is_draining, running),
        html! { (running) span.soft { " / " (worker.slots) } },
        html! { @for source in sources { (links(view, source)) } },
        html! { @if ended > 0 { (alarming(Tone::Warm, failed)) span.soft { " / " (ended) } } },
        html! {
            @for attempt in attempts.take(ATTEMPTS_SHOWN) { (attempt) }
            @for it in sources.iter().filter(|it| it.running > 0 && it.kind != "queue") {
                div { (it.running) " × " (quoted(line(&it.name))) }
            }
        },
    ];
    Row::new((&name, sources.first().map(|it| &it.name)), cells)
}

fn links(view: &View, source: &Source) -> Html {
    let entry = |kind: String, link: String, name: &str| {
        let link = named_link(&link, name);
        html! { div { span.soft { (kind) } " " (link) } }
    };
    let name = &source.name;
    match &*source.kind {
        "job" => entry(t!(view, "job", "作业"), view.link_to("job", name), name),
        "schedule" => {
            entry(t!(view, "schedule", "定时任务"), view.link("schedules", &[("q", name)]), name)
        }
        _ => html! {
            @for it in source.groups() {
                (entry(t!(view, "queue", "队列"), view.link("queue", &fields(&it)), &it.short()))
            }
        },
    }
}
