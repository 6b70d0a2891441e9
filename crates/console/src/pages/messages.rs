//! Shows the messages of one tab, below their failures by task and kind.

use std::sync::Arc;

use althing::queue::{Cause, GroupName, Stage};
use maud::{Html, html};

use super::find;
use super::listing::{Item, Listing, Selection, Tab, name_of};
use super::queues::fields;
use crate::actions::{self, Verb};
use crate::html::format::{line, number, or_dash, quoted};
use crate::html::parts::{self, Tone, badge, named_link, show};
use crate::html::table::{BUTTONS, Row, cells, figure, table, text};
use crate::section::Section;
use crate::servers::Servers;
use crate::view::{ROWS, View};

/// The fields of a queue's page that say which messages it shows.
pub(crate) const PLACE: [&str; 4] = ["stage", "after", "q", "reason"];
const CAUSES_SHOWN: usize = 10;

pub(super) async fn listing(view: &View, selection: Selection, can_peek: bool) -> Html {
    let read = if can_peek && selection.sought.is_empty() {
        let load = |servers: Arc<Servers>, it: Selection, _| async move { it.load(&servers).await };
        view.read(Section::QUEUES, selection.clone(), load).await
    } else {
        view.read_once(selection.load(view.servers())).await
    };
    let exact = match can_peek && !selection.sought.is_empty() {
        true => {
            view.read_once(find::in_group(view.servers(), &selection.name, &selection.sought)).await
        }
        false => Ok(Arc::default()),
    };
    show(view, &read, |listing| {
        let items = listing.with_cause(view.query.get("reason"));
        let next =
            if items.len() > ROWS { Some(&items[ROWS - 1].cursor) } else { listing.rest.as_ref() };
        let next = next.map(|it| view.link_here(&[("stage", selection.tab.name()), ("after", it)]));
        html! {
            (show(view, &exact, |it| find::hits(view, &selection.sought, it.as_slice())))
            @if !items.is_empty() || !exact.as_ref().is_ok_and(|it| it.is_some()) {
                (causes(view, &selection, listing))
                @if items.is_empty() {
                    div.empty { p { (t!(view, "No messages here", "这里没有消息")) } }
                }
                (items_table(view, &selection, &items[..items.len().min(ROWS)], can_peek))
                (parts::pager(view, &coverage(view, &selection, listing, items.len()), next))
            }
        }
    })
}

/// Shows a task with its arguments, or the start of another body.
pub(super) fn call(item: &Item) -> Html {
    html! {
        @if let Some(task) = &item.task {
            code { strong { (quoted(task)) } "(" (quoted(&item.arguments)) ")" }
        } @else { code.soft { (quoted(&item.arguments)) } }
    }
}

pub(super) fn buttons(view: &View, name: &GroupName, tab: Tab, id: &str, can_cancel: bool) -> Html {
    let place =
        PLACE.into_iter().filter(|_| view.route == "queue").map(|it| (it, view.query.get(it)));
    let fields: Vec<_> = fields(name).into_iter().chain([("id", id)]).chain(place).collect();
    html! {
        @if view.app.can_write && !id.is_empty() {
            div.row {
                @if tab == Tab::Dead { (actions::button(view, Verb::Replay, &fields)) }
                @if tab == Tab::Retrying { (actions::button(view, Verb::RetryNow, &fields)) }
                @if tab == Tab::Scheduled { (actions::button(view, Verb::RunEarly, &fields)) }
                @if can_cancel { (actions::button(view, Verb::Cancel, &fields)) }
            }
        }
    }
}

fn coverage(view: &View, selection: &Selection, listing: &Listing, found: usize) -> String {
    let found = number(found);
    let searched = view.count(listing.searched, "message", "条消息");
    match listing.rest {
        Some(_) if selection.is_scan() => t!(
            view,
            "This covers {searched}, of which {found} match. More follow.",
            "此处涵盖 {searched}，其中 {found} 条符合条件，后面还有更多。"
        ),
        None if !selection.sought.is_empty() => t!(
            view,
            "Searched the {searched} of this tab, and found {found}.",
            "已搜索此标签页的 {searched}，找到 {found} 条。"
        ),
        _ => String::new(),
    }
}

fn causes(view: &View, selection: &Selection, listing: &Listing) -> Html {
    let verb = match selection.tab {
        Tab::Dead => Verb::ReplaySome,
        Tab::Retrying => Verb::RetrySome,
        _ => return html! {},
    };
    let [name, group] = fields(&selection.name);
    let after = ("after", selection.after.as_deref().unwrap_or_default());
    let button = |cause: &str| {
        actions::button(
            view,
            verb,
            &[name, group, after, ("q", &selection.sought), ("reason", cause)],
        )
    };
    let row = |(cause, count, error): &(Cause, usize, String)| {
        let digest = name_of(cause);
        let is_chosen = digest == view.query.get("reason");
        let link = view.link_here(&[
            ("stage", selection.tab.name()),
            ("reason", if is_chosen { "" } else { &digest }),
        ]);
        let text = html! {
            a href=(link) aria-current=[is_chosen.then_some("true")] {
                (quoted(&cause.headline)) @if cause.headline.is_empty() { "–" }
            }
            (parts::traceback(view, error))
        };
        let task = cause.task.as_ref().map(|it| quoted(line(it))).unwrap_or_default();
        Row::new(&digest, cells![task, text, number(*count), button(&digest)])
    };
    let causes = &listing.causes;
    let more = view.count(causes.len().saturating_sub(CAUSES_SHOWN), "more reason", "个其他原因");
    let columns = [
        text("Task", "任务"),
        text("Errors like", "同类错误"),
        figure("Messages", "消息数"),
        BUTTONS,
    ];
    html! {
        (table(view, columns, causes.iter().take(CAUSES_SHOWN).map(row)))
        div.row {
            @if causes.len() > CAUSES_SHOWN { span.note { (more) } }
            @if causes.len() > 1 && !selection.sought.is_empty() { (button("")) }
        }
    }
}

fn items_table(view: &View, selection: &Selection, items: &[&Item], can_cancel: bool) -> Html {
    let Selection { name, tab, .. } = selection;
    let row = |item: &&Item| {
        let id = item.id.as_deref().unwrap_or_default();
        let place = [("stage", tab.name()), ("after", item.before.as_deref().unwrap_or_default())];
        let link = view.link("message", &[&fields(name)[..], &[("id", id)], &place].concat());
        let cells = cells![
            html! {
                (named_link(&link, item.id.as_deref().unwrap_or("–")))
                @if item.is_blocked { " " (badge(Tone::Plain, t!(view, "Behind its key", "按键排队"))) }
            },
            call(item),
            item.key.as_ref().map(quoted).unwrap_or_default(),
            item.cause.as_ref().map(|it| quoted(&it.headline)).unwrap_or_default(),
            item.running.as_ref().map(|it| quoted(&it.0)).unwrap_or_default(),
            item.running.as_ref().map(|it| view.time(it.1)).unwrap_or_default(),
            item.attempts,
            or_dash(item.time.map(|it| view.time(it))),
            buttons(view, name, *tab, id, can_cancel),
        ];
        Row::new((&item.id, &item.cursor), cells)
    };
    let time = match tab.stage() {
        Stage::Ready | Stage::Delayed => figure("Due", "到期"),
        Stage::Leased => figure("Lease ends", "租约到期"),
        Stage::Dead => figure("Died", "失败时间"),
    };
    let columns = [
        text("ID", "ID"),
        text("Task or body", "任务或消息体"),
        text("Key", "键"),
        text("Error", "错误"),
        text("Worker", "工作进程"),
        figure("Started", "开始时间"),
        figure("Attempts", "尝试次数"),
        time,
        BUTTONS,
    ];
    table(view, columns, items.iter().map(row))
}
