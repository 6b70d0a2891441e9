//! What needs a person, from all sections.

use althing::health::{Finding, Part, Problem, Report, Severity};
use futures_util::future::join_all;
use maud::{Html, html};

use super::{finding, summaries};
use crate::health;
use crate::html::command::Command;
use crate::html::parts::{Tone, page_by_position};
use crate::section::Section;
use crate::view::{Missing, View};

pub(super) async fn page(view: &View) -> Html {
    let reads = join_all(Part::ALL.iter().map(|it| view.read(Section::of(*it), *it, health::load)));
    let reads = Vec::from_iter(Part::ALL.iter().copied().zip(reads.await));
    let mut report = Report::join(reads.iter().filter_map(|(part, read)| match read {
        Ok(checked) => Some((*part, Ok(checked.report.clone()))),
        Err(Missing::Failed(error)) => Some((*part, Err(error.clone()))),
        Err(Missing::Pending) => None,
    }));
    // These never change, so only `doctor` prints them.
    report
        .findings
        .retain(|it| (it.problem, it.severity) != (Problem::UnsafeSetting, Severity::Notice));
    let is_complete = !reads.iter().any(|it| matches!(it.1, Err(Missing::Pending)));
    let is_checked = report.checked.iter().any(|it| *it != Part::Engine);
    let (shown, pager) = page_by_position(view, &report.findings);
    html! {
        (verdict(view, &report.findings, is_complete, is_checked))
        div.overview {
            div {
                @if report.findings.is_empty() {
                    div.empty { p { (t!(view,
                        "A failing queue, a backlog without workers, an overdue schedule or a \
                         node that is down appears here.",
                        "持续失败的队列、无人处理的积压、逾期的定时任务或宕机的节点，都会出现在这里。")) } }
                } @else {
                    ul.findings { @for it in shown { (finding::show(view, it)) } }
                }
                (pager)
                (view.app.journal.recent(view))
            }
            ul.summaries {
                @for (part, read) in reads.iter().filter(|it| it.0 != Part::Engine) {
                    (summaries::show(view, *part, read))
                }
            }
        }
        (Command::doctor(view).footer(view))
    }
}

fn verdict(view: &View, findings: &[Finding], is_complete: bool, is_checked: bool) -> Html {
    let urgent = Vec::from_iter(findings.iter().filter(|it| it.severity != Severity::Notice));
    let is_current = view.freshness.lock().old.is_empty();
    let count = view.count(urgent.len(), "thing", "项");
    let (tone, text) = match &urgent[..] {
        [] if !is_current => (Tone::Warm, t!(view, "The state is unknown", "当前状态未知")),
        [] if !is_complete => (Tone::Plain, t!(view, "Checking…", "正在检查…")),
        [] if !is_checked => (Tone::Warm, t!(view, "Nothing is checked", "没有可检查的内容")),
        [] => (Tone::Good, t!(view, "Nothing needs attention", "一切正常")),
        [only] => (finding::tone(only), t!(view, "{count} needs attention", "{count}需要处理")),
        [first, ..] => {
            (finding::tone(first), t!(view, "{count} need attention", "{count}需要处理"))
        }
    };
    let oldest = urgent.iter().filter_map(|it| it.age).max_by_key(|it| it.duration());
    html! {
        div.verdict.(tone.class()) {
            h2 { (text) }
            @if let Some(oldest) = oldest.map(|it| view.age(it)) {
                span { (t!(view, "The oldest for {oldest}", "最久的已持续 {oldest}")) }
            }
        }
    }
}
