//! The pages. Each module reads its part of the engine, and shows it.

mod cluster;
mod find;
mod finding;
mod in_doubt;
mod job;
mod jobs;
pub(crate) mod key;
mod keys;
pub(crate) mod listing;
mod locks;
mod message;
pub(crate) mod messages;
mod outbox;
mod overview;
pub(crate) mod queue;
mod queues;
mod record;
mod saga;
mod sagas;
mod schedules;
mod shares;
mod summaries;
mod workers;

use althing::{Error, ErrorKind};
use maud::html;

use crate::actions;
use crate::html::layout::Content;
use crate::section::Section;
use crate::view::View;

/// Returns the page at the view's route, if there is one.
pub(crate) async fn render(view: &View) -> Option<Content> {
    let list = |section, body| Content { section, subject: None, body };
    let name = Some(view.query.get("name").to_owned()).filter(|it| !it.is_empty());
    let one = |section, body| Content { section, subject: name.clone(), body };
    Some(match &*view.route {
        "" => list(Section::OVERVIEW, overview::page(view).await),
        "cluster" => list(Section::CLUSTER, cluster::page(view).await),
        "locks" => list(Section::LOCKS, locks::page(view).await),
        "lock" => one(Section::LOCKS, locks::page_of_one(view).await),
        "keys" => list(Section::KEYS, keys::page(view).await),
        "key" => one(Section::KEYS, key::page(view).await),
        "edit" if view.app.can_write => one(Section::KEYS, key::edit_page(view).await),
        "queues" => list(Section::QUEUES, queues::page(view).await),
        "queue" => one(Section::QUEUES, queue::page(view).await),
        "message" => one(Section::QUEUES, message::page(view).await),
        "find" => Content {
            subject: Some(view.query.get("id").to_owned()),
            ..list(Section::OVERVIEW, find::page(view).await)
        },
        "workers" => list(Section::WORKERS, workers::page(view).await),
        "jobs" => list(Section::JOBS, jobs::page(view).await),
        "job" => one(Section::JOBS, job::page(view).await),
        "schedules" => list(Section::SCHEDULES, schedules::page(view).await),
        "shares" => list(Section::SHARES, shares::page(view).await),
        "outbox" => list(Section::OUTBOX, outbox::page(view).await),
        "sagas" => list(Section::SAGAS, sagas::page(view).await),
        "saga" => one(Section::SAGAS, saga::page(view).await),
        "in-doubt" => list(Section::IN_DOUBT, in_doubt::page(view).await),
        "confirm" if view.app.can_write => actions::confirmation(view).await?,
        route if view.app.access.prefix().strip_prefix('/') == Some(route) => {
            list(Section::OVERVIEW, overview::page(view).await)
        }
        _ => return None,
    })
}

pub(crate) fn not_found(view: &View) -> Content {
    view.hold_still();
    let body = html! {
        div.empty {
            h2 { (t!(view, "There is no such page", "页面不存在")) }
            @if !view.app.can_write {
                p { (t!(view,
                    "The pages that change something need a console with --write.",
                    "修改数据的页面需要以 --write 启动控制台。")) }
            }
        }
    };
    Content { section: Section::OVERVIEW, subject: None, body }
}

/// Returns the value, or the error that there is no `what`.
pub(crate) fn require<T>(value: Option<T>, what: &str) -> Result<T, Error> {
    value.ok_or_else(|| Error::new(ErrorKind::NotFound, format!("there is no such {what}")))
}
