//! Looks an ID up in all queues, among the sagas, and among the records of tasks and flows.

use althing::queue::{Found, GroupName, Message};
use althing::tasks::Status;
use althing::{Error, ErrorKind};
use maud::{Html, html};

use super::listing::{Item, Tab};
use super::queues::fields;
use super::sagas::Saga;
use super::{message, messages, record};
use crate::cache;
use crate::html::format::quoted;
use crate::html::parts::{Tone, badge, named_link, show};
use crate::html::table::{Row, cells, table, text, word};
use crate::servers::Servers;
use crate::view::View;

type Hit = (GroupName, Found);

#[derive(Default)]
struct Search {
    hits: Vec<Hit>,
    saga: Option<Saga>,
    records: Vec<Status>,
}

impl Search {
    const fn is_empty(&self) -> bool {
        self.hits.is_empty() && self.saga.is_none() && self.records.is_empty()
    }
}

pub(super) async fn page(view: &View) -> Html {
    let id = view.query.get("id").trim();
    show(view, &view.read_once(search(view.servers(), id)).await, |found| {
        html! {
            (hits(view, id, &found.hits))
            @if let Some(saga) = &found.saga {
                p {
                    (saga.kind) " " (named_link(&view.link_to("saga", id), id)) " "
                    (saga.state(view))
                }
            }
            @for status in &found.records { (record::show(view, status)) }
            @if found.is_empty() { (nothing(view, id)) }
        }
    })
}

pub(super) async fn in_group(
    servers: &Servers,
    name: &GroupName,
    id: &str,
) -> Result<Option<Hit>, Error> {
    if Message::validate_id(id).is_err() {
        return Ok(None);
    }
    Ok(servers.queue(name).await?.find(id).await?.map(|it| (name.clone(), it)))
}

pub(super) fn hits(view: &View, id: &str, hits: &[Hit]) -> Html {
    let row = |(name, found): &Hit| {
        let queue = named_link(&view.link("queue", &fields(name)), &name.short());
        let Found::Stored(stage, peeked) = found else {
            let note = t!(view, "or replaced by a newer one", "或已被更新的消息替换");
            let done = badge(Tone::Good, t!(view, "Done", "已完成"));
            return Row::new(
                name,
                cells![quoted(id), queue, html! { (done) " " span.soft { (note) } }, "", ""],
            );
        };
        let item = Item::new(*stage, peeked);
        let tone = if item.cause.is_some() { Tone::Bad } else { Tone::Active };
        let cells = cells![
            named_link(&message::link(view, name, id), id),
            queue,
            badge(tone, Tab::of(*stage, peeked).title(view)),
            messages::call(&item),
            item.cause.map(|it| quoted(it.headline)).unwrap_or_default(),
        ];
        Row::new(name, cells)
    };
    let columns = [
        text("This ID", "此 ID"),
        text("Queue", "队列"),
        word("State", "状态"),
        text("Task or body", "任务或消息体"),
        text("Error", "错误"),
    ];
    table(view, columns, hits.iter().map(row))
}

pub(super) fn nothing(view: &View, id: &str) -> Html {
    let text = match Message::is_generated_id(id) {
        true => t!(
            view,
            "It is done, unless somebody has deleted it. Only an ID that the sender has chosen is \
             kept after that.",
            "除非被人删除，它已经完成。只有发送方指定的 ID 才会在完成后保留。"
        ),
        false => t!(
            view,
            "It was never sent, was deleted, or is done for longer than its retention.",
            "它从未被发送、已被删除，或完成后已超过保留期。"
        ),
    };
    let title = t!(view, "No stored message has this ID", "没有此 ID 的消息");
    html! { div.empty { h2 { (title) } p { (text) } } }
}

/// It fails if it finds nothing and cannot look everywhere, as on a broker.
async fn search(servers: &Servers, id: &str) -> Result<Search, Error> {
    let mut found = Search::default();
    let mut gap = None;
    match servers.health.coordinator().await?.status(id).await {
        Ok(status) => found.saga = status.as_ref().map(Saga::new),
        Err(error) if matches!(error.kind(), ErrorKind::Input | ErrorKind::Unsupported) => {}
        Err(error) => gap = Some(error),
    }
    found.records =
        record::load(servers, id).await.map_err(|error| gap = Some(error)).unwrap_or_default();
    let names =
        servers.health.groups().await.map_err(|error| gap = Some(error)).unwrap_or_default();
    let look = |name| async move { Ok(in_group(servers, name, id).await) };
    for hit in cache::all(names.iter().map(look).collect()).await? {
        found.hits.extend(hit.map_err(|error| gap = Some(error)).unwrap_or_default());
    }
    gap.filter(|_| found.is_empty()).map_or(Ok(found), Err)
}
