//! What a viewer can change with `--write`.
//!
//! A [`button`] submits a small, harmless action at once. Any other leads to a [`confirmation`],
//! whose form names exactly what the viewer has seen: IDs, a count or a revision.

mod confirm;
mod journal;
mod perform;
mod verb;

use althing::{Error, ErrorKind};
use http::StatusCode;
use maud::{Html, html};

pub(crate) use self::confirm::confirmation;
pub(crate) use self::journal::{Actor, Journal};
use self::perform::Action;
pub(crate) use self::verb::Verb;
use crate::fields::Fields;
use crate::html::layout::Content;
use crate::html::parts::{Tone, explain, hidden, notice};
use crate::pages;
use crate::view::View;

/// The response to a form.
pub(crate) enum Ending {
    Invalid,
    /// With the page that shows the result.
    Done(String),
    Failed(StatusCode, Content),
}

/// Returns the button of an action on the thing that `fields` name. A read-only console has none.
pub(crate) fn button(view: &View, verb: Verb, fields: &[(&str, &str)]) -> Html {
    let fields = [&[("verb", verb.word())], fields].concat();
    html! {
        @if view.app.can_write && verb.is_immediate() {
            form method="post" action=(view.link("act", &[])) {
                (hidden(&fields)) button { (verb.label(view)) }
            }
        } @else if view.app.can_write {
            a.button href=(view.link("confirm", &fields)) { (verb.label(view)) "…" }
        }
    }
}

/// Performs and logs the action of a form.
pub(crate) async fn submit(view: &View, form: &Fields, actor: Actor) -> Ending {
    let Some(action) = Action::parse(form) else { return Ending::Invalid };
    let app = view.app.clone();
    let task = action.clone();
    // The action ends and is logged even if the viewer closes the tab.
    let task = althing_spawn::task(async move {
        let result = task.perform(&app.servers).await;
        app.cache.invalidate();
        (app.journal.record(&task, &result, actor), result)
    });
    let error = match task.await {
        Ok((id, Ok(_))) => return Ending::Done(action.link_after(view, &id)),
        Ok((_, Err(error))) => error,
        Err(_) => Error::new(ErrorKind::Unknown, "the console has a bug; see its log"),
    };
    view.hold_still();
    let title = match error.kind() {
        ErrorKind::Unknown => t!(view, "The outcome is unknown", "结果未知"),
        _ => t!(view, "Not done", "未能完成"),
    };
    let next = match action.verb {
        Verb::SaveKey => {
            pages::key::after_failure(view, action.name(), action.expected, &action.draft()).await
        }
        _ => {
            html! {
                div.row { a.button href=(action.link_back(view)) { (t!(view, "Back", "返回")) } }
            }
        }
    };
    let body = html! { div role="alert" { (notice(Tone::Bad, &title, explain(&error))) } (next) };
    let subject = Some(action.subject()).filter(|it| !it.is_empty());
    Ending::Failed(status_of(&error), Content { section: action.verb.section(), subject, body })
}

pub(crate) const fn status_of(error: &Error) -> StatusCode {
    match error.kind() {
        ErrorKind::Input | ErrorKind::Unsupported => StatusCode::UNPROCESSABLE_ENTITY,
        ErrorKind::NotFound => StatusCode::NOT_FOUND,
        ErrorKind::Busy | ErrorKind::Aborted => StatusCode::CONFLICT,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
