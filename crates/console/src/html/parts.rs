//! Badges, figures, notices, search boxes and links to further rows.

use althing::{Error, ErrorKind};
use maud::{Html, ToHtml, html};

use super::command::Command;
use super::format::{Body, digest, line, number, quoted};
use crate::view::{Missing, ROWS, Read, View};

/// What a colour means, from the most urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tone {
    Bad,
    Warm,
    Active,
    Good,
    Plain,
}

impl Tone {
    pub(crate) const fn class(self) -> &'static str {
        match self {
            Self::Bad => "bad",
            Self::Warm => "warm",
            Self::Active => "active",
            Self::Good => "good",
            Self::Plain => "plain",
        }
    }
}

pub(crate) fn is_empty(html: &Html) -> bool {
    html.clone().into_string().is_empty()
}

pub(crate) fn badge(tone: Tone, text: impl ToHtml) -> Html {
    html! { span.badge.(tone.class()) { (text) } }
}

/// Returns a count that stands out unless it is zero.
pub(crate) fn alarming(tone: Tone, count: u64) -> Html {
    if count == 0 { super::format::tally(0) } else { badge(tone, number(count)) }
}

pub(crate) fn named_link(target: &str, name: &str) -> Html {
    html! { a.name href=(target) { (quoted(name)) } }
}

/// Returns one of the large figures at the top of a page. They stand in a `div.stats`.
pub(crate) fn stat(label: &str, value: impl ToHtml, more: impl ToHtml) -> Html {
    html! { div.stat { span.label { (label) } strong { (value) } (more) } }
}

pub(crate) fn facts(facts: &[(String, Html)]) -> Html {
    html! { dl.facts { @for (label, value) in facts { div { dt { (label) } dd { (value) } } } } }
}

/// Shows data, or why there is none.
pub(crate) fn show<T>(view: &View, read: &Read<T>, render: impl FnOnce(&T) -> Html) -> Html {
    match read {
        Ok(data) => render(data),
        Err(Missing::Pending) => html! { div.empty { p { (t!(view, "Reading…", "正在读取…")) } } },
        Err(Missing::Failed(error)) => {
            let (tone, title) = match error.kind() {
                ErrorKind::Unsupported => {
                    (Tone::Plain, t!(view, "Not on this engine", "此引擎不支持"))
                }
                ErrorKind::NotFound => (Tone::Plain, t!(view, "Not found", "未找到")),
                _ => (Tone::Bad, t!(view, "Cannot read this", "无法读取")),
            };
            notice(tone, &title, explain(error))
        }
    }
}

pub(crate) fn notice(tone: Tone, title: &str, text: impl ToHtml) -> Html {
    html! { div.notice.(tone.class()) { strong { (title) } span { (text) } } }
}

/// Returns an error with its cause and its next step. The library has them only in English.
pub(crate) fn explain(error: &Error) -> Html {
    html! {
        (cause(error))
        @if let Some(step) = error.next_step() { span lang="en" { " (" (quoted(line(step))) ")" } }
    }
}

/// Like [`explain`], without the next step.
pub(crate) fn cause(error: &Error) -> Html {
    let causes = std::iter::successors(std::error::Error::source(error), |it| it.source());
    let cause = causes.last().map(ToString::to_string).filter(|it| !error.message().contains(it));
    html! {
        span lang="en" {
            (quoted(line(error.message())))
            @if let Some(cause) = cause { ": " (quoted(line(cause))) }
        }
    }
}

/// Folds the whole text of an error away. One short line needs none.
pub(crate) fn traceback(view: &View, error: &str) -> Html {
    html! {
        @if althing::queue::headline(error) != error.trim() {
            details.trace {
                summary { (t!(view, "Traceback", "调用栈")) }
                (Body::new(error.as_bytes()).show(view))
            }
        }
    }
}

/// Says why a list is empty. Without a search, it says how to get the first row.
pub(crate) fn empty(view: &View, title: &str, advice: &str, first: &Command) -> Html {
    let is_filtered = ["q", "after", "from"].iter().any(|it| !view.query.get(it).is_empty());
    html! {
        div.empty {
            @if is_filtered {
                h2 { (t!(view, "Nothing matches", "没有匹配项")) }
                a href=(view.link_here(&[("q", ""), ("after", ""), ("from", "")])) {
                    (t!(view, "Show all", "显示全部"))
                }
            } @else {
                h2 { (title) }
                p { (advice) }
                (first.show(view))
            }
        }
    }
}

/// Returns a search box. The other fields of the page stay, and its position starts anew.
pub(crate) fn search(view: &View, label: &str) -> Html {
    search_with(view, label, &[])
}

/// Like [`search`], with fields that the page's address need not have.
pub(crate) fn search_with(view: &View, label: &str, fields: &[(&str, &str)]) -> Html {
    let names = fields.iter().map(|it| it.0).chain(["q", "after", "from", "reason", "done"]);
    let fields = [&view.query.without(&names.collect::<Vec<_>>()), fields].concat();
    html! {
        form id={ "search-" (digest(&fields)) } role="search" action=(view.link(&view.route, &[])) {
            (hidden(&fields))
            input type="search" name="q" value=(view.search()) placeholder=(label)
                aria-label=(label) autocomplete="off" spellcheck="false";
            button { (t!(view, "Search", "搜索")) }
        }
    }
}

/// Returns a form that opens the page of a name, for an engine that cannot list them.
pub(crate) fn open_by_name(view: &View, route: &str, label: &str) -> Html {
    html! {
        form #open role="search" action=(view.link(route, &[])) {
            input name="name" required placeholder=(label) aria-label=(label) spellcheck="false";
            button { (t!(view, "Open", "打开")) }
        }
    }
}

pub(crate) fn hidden(fields: &[(&str, &str)]) -> Html {
    html! { @for (name, value) in fields { input type="hidden" name=(name) value=(value); } }
}

/// Returns the rows of [`View::page`] that are shown, and the links to other pages.
pub(crate) fn page_by_name<'a, T>(
    view: &View,
    rows: &'a [T],
    name: impl Fn(&T) -> &str,
) -> (&'a [T], Html) {
    let next = (rows.len() > ROWS).then(|| view.link_here(&[("after", name(&rows[ROWS - 1]))]));
    (&rows[..rows.len().min(ROWS)], pager(view, "", next))
}

/// Returns the rows from [`View::offset`] on that are shown, and the links to other pages.
pub(crate) fn page_by_position<'a, T>(view: &View, rows: &'a [T]) -> (&'a [T], Html) {
    let rest = rows.get(view.offset()..).unwrap_or_default();
    (&rest[..rest.len().min(ROWS)], position_pager(view, rows.len()))
}

pub(crate) fn position_pager(view: &View, total: usize) -> Html {
    let end = view.offset().saturating_add(ROWS).min(total);
    let next = (end < total).then(|| view.link_here(&[("from", &end.to_string())]));
    let first = number(view.offset().saturating_add(1));
    let last = number(end);
    let all = number(total);
    let note = t!(view, "{first} to {last} of {all}", "第 {first} 至 {last} 项，共 {all} 项");
    pager(view, if total > ROWS && view.offset() < total { &note } else { "" }, next)
}

pub(crate) fn pager(view: &View, note: &str, next: Option<String>) -> Html {
    let is_later = view.offset() > 0 || !view.query.get("after").is_empty();
    html! {
        @if is_later || next.is_some() || !note.is_empty() {
            div.pager {
                span.soft { (note) }
                @if is_later {
                    a.button href=(view.link_here(&[("after", ""), ("from", "")])) {
                        (t!(view, "First page", "第一页"))
                    }
                }
                @if let Some(next) = next {
                    a.button rel="next" href=(next) { (t!(view, "Next page", "下一页")) }
                }
            }
        }
    }
}
