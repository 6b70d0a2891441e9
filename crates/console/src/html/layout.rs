//! The frame of every page: navigation, engine, and the age of the data.

use std::time::Duration;

use maud::{DOCTYPE, Html, html};

use super::format::quoted;
use super::parts::{Tone, explain, notice};
use crate::cache::BEAT;
use crate::section::Section;
use crate::view::{Freshness, View};

/// How soon a browser asks again while a read is on its way.
const PENDING_PAUSE: Duration = Duration::from_millis(300);
/// A browser's timer can fire a little early.
const BEAT_MARGIN: Duration = Duration::from_millis(20);

/// What a page puts into the frame.
pub(crate) struct Content {
    pub(crate) section: Section,
    /// The name of the one thing that the page is about.
    pub(crate) subject: Option<String>,
    pub(crate) body: Html,
}

pub(crate) fn document(view: &View, content: &Content) -> Html {
    let freshness = view.freshness.lock().clone();
    let next = match freshness.is_pending {
        true => PENDING_PAUSE,
        false => view.app.cache.until_beat_after(view.began) + BEAT_MARGIN,
    };
    let next = (!freshness.is_still).then_some(next.as_millis());
    let section = content.section.title(view.language);
    let asset = |name| view.link(name, &[]);
    html! {
        (DOCTYPE)
        html lang=(view.language.pick("en", "zh-CN")) data-theme=(view.theme) {
            head {
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (content.subject.as_deref().unwrap_or(section)) " · Althing" }
                link rel="icon" href=(asset("icon.svg"));
                link rel="stylesheet" href=(asset("style.css"));
                script defer src=(asset("idiomorph.js")) {}
                script type="module" src=(asset("live.js")) {}
            }
            body.old[!freshness.old.is_empty()] data-next-ms=[next] {
                a.skip href="#main" { (t!(view, "Skip to the content", "跳到正文")) }
                (sidebar(view, content.section))
                main #main tabindex="-1" {
                    header {
                        h1 {
                            @if let Some(subject) = &content.subject {
                                a href=(view.link(content.section.route, &[])) { (section) }
                                span.soft aria-hidden="true" { " / " } (quoted(subject))
                            } @else { (section) }
                        }
                        (liveness(view, &freshness))
                    }
                    div #notices role="status" { (notices(view, &freshness)) }
                    (content.body)
                }
            }
        }
    }
}

pub(crate) fn icon(section: Section) -> Html {
    html! { svg.icon viewBox="0 0 16 16" aria-hidden="true" { path d=(section.icon) {} } }
}

fn sidebar(view: &View, current: Section) -> Html {
    // The response to a form has no address that a browser could read again.
    let prefer = |name, value| match &*view.route {
        "act" => view.link("", &[(name, value)]),
        _ => view.link_here(&[(name, value)]),
    };
    let themes = [("auto", "Auto", "自动"), ("light", "Light", "浅色"), ("dark", "Dark", "深色")];
    let engine = view.servers().health.connected().map(|it| &it.guarantees().engine);
    html! {
        aside #sidebar {
            a.brand href=(view.link("", &[])) {
                img src=(view.link("icon.svg", &[])) alt="" width="22" height="22"; "Althing"
            }
            @let label = t!(view, "Find an ID", "查找 ID");
            form #find role="search" aria-label=(label) action=(view.link("find", &[])) {
                input type="search" name="id" required placeholder=(label) aria-label=(label)
                    autocomplete="off" spellcheck="false";
            }
            nav aria-label=(t!(view, "Pages", "页面")) {
                @for section in Section::ALL {
                    a href=(view.link(section.route, &[]))
                        aria-current=[(section == current).then_some("page")] {
                        (icon(section)) (section.title(view.language))
                    }
                }
            }
            div.engine {
                code title=[engine] { (quoted(view.servers().url.to_string().replace(',', ", "))) }
                @if view.app.can_write {
                    span.badge.warm { (t!(view, "Writes allowed", "允许写入")) }
                } @else {
                    span.badge.plain { (t!(view, "Read-only", "只读")) }
                }
            }
            div.choices {
                @for (theme, english, chinese) in themes {
                    a href=(prefer("theme", theme))
                        aria-current=[(theme == view.theme).then_some("true")] {
                        (view.language.pick(english, chinese))
                    }
                }
                @let other = view.language.pick("zh", "en");
                a href=(prefer("lang", other)) lang=(other) {
                    (view.language.pick("中文", "English"))
                }
            }
        }
    }
}

fn liveness(view: &View, freshness: &Freshness) -> Html {
    let age = view.duration(freshness.age.unwrap_or_default());
    let (tone, text) = if !freshness.old.is_empty() {
        (Tone::Warm, t!(view, "Old: read {age} ago", "已过时：{age}前读取"))
    } else if freshness.has_gap {
        (Tone::Bad, t!(view, "A read has failed", "读取失败"))
    } else if freshness.age <= Some(BEAT) {
        (Tone::Good, t!(view, "Read just now", "刚刚读取"))
    } else {
        (Tone::Good, t!(view, "Read {age} ago", "{age}前读取"))
    };
    html! {
        div #liveness {
            @if freshness.is_still {
                span.state.plain { (t!(view, "This page does not update itself", "此页不会自动刷新")) }
            } @else {
                span.state.when-live.(tone.class()) { (text) }
                span.state.when-paused.warm { (t!(view, "Paused", "已暂停刷新")) }
                span.state.when-lost.bad { (t!(view, "No connection", "连接已断开")) }
                button #pause type="button" {
                    span.when-running { (t!(view, "Pause updates", "暂停刷新")) }
                    span.when-paused { (t!(view, "Resume updates", "恢复刷新")) }
                }
            }
        }
    }
}

fn notices(view: &View, freshness: &Freshness) -> Html {
    let old = Section::list(&freshness.old, view.language);
    let why = freshness.error.as_ref().map_or_else(
        || html! { (t!(view, "The server has not responded yet.", "服务器尚未响应。")) },
        explain,
    );
    let lost = html! {
        (t!(view, "The console does not respond. This page is from ", "控制台没有响应。此页的读取时间："))
        time #received {}
    };
    html! {
        div.when-lost { (notice(Tone::Bad, &t!(view, "Old data", "数据已过时"), lost)) }
        @if !old.is_empty() {
            (notice(Tone::Warm, &t!(view, "Old data: {old}", "数据已过时：{old}"), why))
        }
        @if let Some(done) = view.app.journal.describe(view, view.query.get("done")) { (done) }
    }
}
