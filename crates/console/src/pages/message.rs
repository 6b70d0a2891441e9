//! One message, in whichever state it is by now.

use althing::Error;
use althing::queue::{Feature, Found, GroupName, Peeked, Stage};
use althing::services::shown_body;
use maud::{Html, html};

use super::listing::{Item, Tab, error_of};
use super::queue::group_name;
use super::queues::fields;
use super::{find, messages};
use crate::html::command::Command;
use crate::html::format::{Body, or_dash, quoted, size};
use crate::html::parts::{self, show};
use crate::html::table::{Row, cells, table, text};
use crate::view::View;

pub(super) fn link(view: &View, name: &GroupName, id: &str) -> String {
    let [name, group] = fields(name);
    view.link("message", &[name, group, ("id", id)])
}

pub(super) async fn page(view: &View) -> Html {
    let read = view.read_once(load(view)).await;
    let content = |(name, found, can_cancel): &(GroupName, Option<Found>, bool)| match found {
        Some(Found::Stored(stage, peeked)) => stored(view, name, *stage, peeked, *can_cancel),
        Some(done) => find::hits(view, view.query.get("id"), &[(name.clone(), done.clone())]),
        None => find::nothing(view, view.query.get("id")),
    };
    let tab = match read.as_deref() {
        Ok((_, Some(Found::Stored(stage, peeked)), _)) => Tab::of(*stage, peeked).name(),
        _ => "",
    };
    let [name, group] = ["name", "group"].map(|it| (it, view.query.get(it)));
    let back = view.link("queue", &[name, group, ("stage", tab)]);
    html! {
        p { a href=(back) { (t!(view, "Back to the queue", "返回队列")) } }
        (show(view, &read, content))
    }
}

async fn load(view: &View) -> Result<(GroupName, Option<Found>, bool), Error> {
    let name = group_name(&view.query)?;
    let queue = view.servers().queue(&name).await?;
    queue.check_exists().await?;
    let id = view.query.find("id");
    let mut found = None;
    // A list's link has the place too, because an ID can be missing, or need a long search.
    if let Some(stage) = Tab::parse(view.query.get("stage")).map(Tab::stage) {
        let next = queue.peek_page(stage, view.query.find("after"), 1).await?.pop();
        found = next
            .filter(|it| it.message.id.as_deref() == id)
            .map(|it| Found::Stored(stage, it.into()));
    }
    if let Some(id) = id.filter(|_| found.is_none()) {
        found = queue.find(id).await?;
    }
    Ok((name, found, queue.guarantees().await?.supports(Feature::Cancel)))
}

fn stored(view: &View, name: &GroupName, stage: Stage, peeked: &Peeked, can_cancel: bool) -> Html {
    let Peeked { message, attempts, attempt, time, .. } = peeked;
    let id = view.query.get("id");
    let tab = Tab::of(stage, peeked);
    let event = match stage {
        Stage::Ready | Stage::Delayed => t!(view, "Due", "到期"),
        Stage::Leased => t!(view, "Lease ends", "租约到期"),
        Stage::Dead => t!(view, "Died", "失败时间"),
    };
    let mut facts = vec![
        ("ID".to_owned(), quoted(id)),
        (t!(view, "State", "状态"), html! { (tab.title(view)) }),
        (t!(view, "Attempts", "尝试次数"), html! { (attempts) }),
        (event, or_dash(time.map(|it| view.time(it)))),
    ];
    facts.extend(Item::new(stage, peeked).task.map(|it| (t!(view, "Task", "任务"), quoted(it))));
    facts.extend(message.key.as_ref().map(|it| (t!(view, "Key", "键"), quoted(it))));
    facts.extend(attempt.as_ref().map(|it| {
        let number = it.number;
        let start = html! { (quoted(&it.worker)) ", " (view.time(it.start)) };
        (t!(view, "Start of attempt {number}", "第 {number} 次尝试开始"), start)
    }));
    let header =
        |(name, value): (&String, &String)| Row::new(name, cells![quoted(name), quoted(value)]);
    let columns = [text("Header", "消息头"), text("Value", "值")];
    let verb = if stage == Stage::Dead { "failed" } else { "peek" };
    html! {
        (parts::facts(&facts))
        @if let Some(error) = error_of(peeked) {
            h2 { (t!(view, "Last error", "最近的错误")) }
            (Body::new(error.as_bytes()).show(view))
        }
        h2 { (t!(view, "Body", "消息体")) " " span.soft { (size(message.body.len())) } }
        (Body::new(shown_body(message)).show(view))
        (table(view, columns, message.headers.iter().map(header)))
        (messages::buttons(view, name, tab, id, can_cancel))
        (Command::on_queue(view, verb, name).option("--id", id).footer(view))
    }
}
