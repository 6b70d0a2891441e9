//! What needs a person, from all sections.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use althing::ErrorKind;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use maud::{Markup, html};

use super::finding::{Finding, Survey};
use super::{cluster, in_doubt, jobs, locks, outbox, queues, sagas, schedules, shares};
use crate::html::format::{Since, digest, line, quoted};
use crate::html::layout::icon;
use crate::html::parts::{Tone, badge, named_link, page_by_position};
use crate::section::Section;
use crate::view::{Missing, View};

pub(super) async fn page(view: &View) -> Markup {
    let (sections, surveys): (Vec<_>, Vec<_>) = [
        (Section::CLUSTER, cluster::survey(view).boxed()),
        (Section::LOCKS, locks::survey(view).boxed()),
        (Section::QUEUES, queues::survey(view).boxed()),
        (Section::JOBS, jobs::survey(view).boxed()),
        (Section::SCHEDULES, schedules::survey(view).boxed()),
        (Section::SHARES, shares::survey(view).boxed()),
        (Section::OUTBOX, outbox::survey(view).boxed()),
        (Section::SAGAS, sagas::survey(view).boxed()),
        (Section::IN_DOUBT, in_doubt::survey(view).boxed()),
    ]
    .into_iter()
    .unzip();
    let surveys: Vec<_> = sections.into_iter().zip(join_all(surveys).await).collect();
    let failures = failures(view, &surveys);
    let found = surveys.iter().filter_map(|(section, it)| Some((*section, it.as_ref().ok()?)));
    let found = found.flat_map(|(section, it)| it.findings.iter().map(move |it| (section, it)));
    let mut findings: Vec<_> = failures.iter().map(|it| (it.0, &it.1)).chain(found).collect();
    findings.sort_by_key(|(_, it)| it.tone);
    let is_complete = !surveys.iter().any(|it| matches!(it.1, Err(Missing::Pending)));
    let is_checked = surveys.iter().any(|it| it.1.is_ok());
    let (shown, pager) = page_by_position(view, &findings);
    html! {
        (verdict(view, &findings, is_complete, is_checked))
        div.overview {
            div {
                @if findings.is_empty() {
                    div.empty { p { (t!(view,
                        "A node that is down, a dead message, a failed task or a lock with \
                         waiters appears here within seconds.",
                        "节点宕机、死信、失败的任务或有人等待的锁，都会在几秒内出现在这里。")) } }
                } @else {
                    ul.findings { @for (section, it) in shown { (finding(view, *section, it)) } }
                }
                (pager)
                (view.app.journal.recent(view))
            }
            ul.summaries { @for (section, it) in &surveys { (summary(view, *section, it)) } }
        }
    }
}

/// Returns one finding for each error, because all sections of an engine fail alike.
fn failures(
    view: &View,
    surveys: &[(Section, Result<Survey, Missing>)],
) -> Vec<(Section, Finding)> {
    let mut by_error = BTreeMap::<_, Vec<Section>>::new();
    for (section, survey) in surveys {
        if let Err(Missing::Failed(error)) = survey
            && error.kind() != ErrorKind::Unsupported
        {
            by_error.entry(line(error.to_string())).or_default().push(*section);
        }
    }
    let finding = |(why, sections): (String, Vec<Section>)| {
        let link = view.link(sections[0].route, &[]);
        let names = Section::list(&sections, view.language);
        let problem = t!(view, "Cannot be read: {names}", "无法读取：{names}");
        (sections[0], Finding::new(Tone::Bad, &link, "", problem).why(why))
    };
    by_error.into_iter().map(finding).collect()
}

fn verdict(
    view: &View,
    findings: &[(Section, &Finding)],
    is_complete: bool,
    is_checked: bool,
) -> Markup {
    let urgent: Vec<_> =
        findings.iter().map(|it| it.1).filter(|it| it.tone < Tone::Plain).collect();
    let is_current = view.freshness.lock().old.is_empty();
    let count = view.count(urgent.len(), "thing", "项");
    let (tone, text) = match &urgent[..] {
        [] if !is_current => (Tone::Warm, t!(view, "The state is unknown", "当前状态未知")),
        [] if !is_complete => (Tone::Plain, t!(view, "Checking…", "正在检查…")),
        [] if !is_checked => (Tone::Warm, t!(view, "Nothing is checked", "没有可检查的内容")),
        [] => (Tone::Good, t!(view, "Nothing needs attention", "一切正常")),
        [only] => (only.tone, t!(view, "{count} needs attention", "{count}需要处理")),
        [first, ..] => (first.tone, t!(view, "{count} need attention", "{count}需要处理")),
    };
    let oldest = urgent.iter().filter_map(|it| it.since).min_by_key(|it| Reverse(it.duration()));
    html! {
        div.verdict.(tone.class()) {
            h2 { (text) }
            @if let Some(oldest) = oldest.map(|it| it.show(view)) {
                span { (t!(view, "The oldest for {oldest}", "最久的已持续 {oldest}")) }
            }
        }
    }
}

fn finding(view: &View, section: Section, finding: &Finding) -> Markup {
    let Finding { tone, link, name, problem, why, since, button, command } = finding;
    // The figures in a problem change while it lasts.
    let kind: String = problem.chars().filter(|it| it.is_alphabetic() && *it != 's').collect();
    html! {
        li id={ "finding-" (digest((link, name, kind))) } {
            (badge(*tone, section.title(view.language)))
            div {
                div.what { @if !name.is_empty() { (named_link(link, name)) " " } (problem) }
                @if let Some(why) = why { div.why { (quoted(why)) } }
                @if let Some(command) = command {
                    @let label = t!(view, "Show the command", "显示命令");
                    details {
                        summary.button title=(label) aria-label=(label) { ">_" }
                        (command.show(view))
                    }
                }
            }
            span.since { (since.map(|it| Since::show(it, view)).unwrap_or_default()) }
            div.help {
                @if let Some(button) = button { (button) } @else {
                    a.button href=(link) { (t!(view, "Open", "查看")) }
                }
            }
        }
    }
}

fn summary(view: &View, section: Section, survey: &Result<Survey, Missing>) -> Markup {
    let text = match survey {
        Ok(survey) => survey.summary.clone(),
        Err(Missing::Pending) => t!(view, "Reading…", "正在读取…"),
        Err(Missing::Failed(error)) if error.kind() == ErrorKind::Unsupported => {
            t!(view, "Not checked", "未检查")
        }
        Err(Missing::Failed(_)) => t!(view, "Cannot be read", "无法读取"),
    };
    html! {
        li {
            div {
                a href=(view.link(section.route, &[])) {
                    (icon(section)) (section.title(view.language))
                }
                p { (text) }
            }
            @if let Ok(Survey { chart: Some(chart), .. }) = survey { (chart) }
        }
    }
}
