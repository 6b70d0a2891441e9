//! One group of a queue: its figures, and its messages in each state.

use std::sync::Arc;

use althing::Error;
use althing::queue::{GroupName, Stage};
use maud::{Html, html};

use super::listing::{MATCHES_MAX, Selection, Tab};
use super::messages;
use super::queues::{Group, fields};
use crate::actions::{self, Verb};
use crate::fields::Fields;
use crate::html::chart;
use crate::html::command::Command;
use crate::html::format::{number, or_dash, quoted};
use crate::html::parts::{self, Tone, notice, show, stat};
use crate::section::Section;
use crate::servers::Servers;
use crate::view::{Missing, View};

/// Returns the group that a link or a form names, also as `QUEUE/GROUP`.
pub(crate) fn group_name(fields: &Fields) -> Result<GroupName, Error> {
    match fields.get("group") {
        "" => fields.get("name").parse(),
        group => GroupName::new(fields.get("name"), group),
    }
}

pub(super) async fn page(view: &View) -> Html {
    let load = |servers: Arc<Servers>, name: GroupName, last: Option<Arc<Group>>| async move {
        Group::load(servers.althing().await?, name, MATCHES_MAX, last.as_deref()).await
    };
    let read = match group_name(&view.query) {
        Ok(name) => view.read(Section::QUEUES, name, load).await,
        Err(error) => Err(Missing::Failed(error)),
    };
    let Ok(group) = &read else { return show(view, &read, |_| html! {}) };
    let chosen = Tab::parse(view.query.get("stage"));
    let tab = chosen.unwrap_or_else(|| match group.counts.last().dead {
        1.. => Tab::Dead,
        0 if group.has_retries() => Tab::Retrying,
        0 => Tab::Ready,
    });
    let stage = tab.stage();
    let selection = Selection::new(group.name.clone(), tab, &view.query);
    let listing = if group.can_peek || chosen == Some(Tab::Dead) {
        messages::listing(view, selection, group.can_peek).await
    } else {
        let text = t!(
            view,
            "A broker lists only its dead messages, and the console asks for them only when you \
             open that tab.",
            "消息代理只能列出死信，并且控制台只在你打开该标签页时才读取。"
        );
        html! { div.empty { p { (text) } } }
    };
    let command = match stage {
        Stage::Dead => Command::on_queue(view, "failed", &group.name),
        _ if !group.can_peek => Command::on_queue(view, "list", &group.name),
        _ => Command::on_queue(view, "peek", &group.name).option("--state", stage.name()),
    };
    html! {
        @if group.name.group() != GroupName::DEFAULT {
            p { (t!(view, "Consumer group ", "消费组 ")) strong { (quoted(group.name.group())) } }
        }
        @if group.is_paused {
            (notice(Tone::Warm, &t!(view, "Paused", "已暂停"),
                t!(view, "Consumers get no messages. Sending goes on.", "消费者不会收到消息，发送不受影响。")))
        }
        (figures(view, group))
        (tools(view, group, group.can_peek.then_some(tab).or(chosen)))
        (listing)
        (command.footer(view))
    }
}

fn figures(view: &View, group: &Group) -> Html {
    let history = &group.counts;
    let counts = group.counts.last();
    let dead = html! { span.bad[counts.dead > 0] { (number(counts.dead)) } };
    let oldest = or_dash(counts.oldest.map(|it| view.duration(it)));
    html! {
        div.stats {
            (stat(
                &t!(view, "Ready", "就绪"),
                number(counts.ready),
                chart::line(&history.levels(|it| it.ready), Tone::Active),
            ))
            (stat(&t!(view, "Longest wait", "最长等待"), oldest, ""))
            (stat(
                &t!(view, "Sent per second", "每秒发送"),
                group.rate(|it| it.sent),
                group.rate_chart(|it| it.sent, Tone::Active),
            ))
            (stat(
                &t!(view, "Done per second", "每秒完成"),
                group.rate(|it| it.done),
                group.rate_chart(|it| it.done, Tone::Good),
            ))
            (stat(Tab::Retrying.title(view), group.count(Tab::Retrying), ""))
            (stat(
                &t!(view, "Dead", "死信"),
                dead,
                chart::line(&history.levels(|it| it.dead), Tone::Bad),
            ))
        }
    }
}

fn tools(view: &View, group: &Group, current: Option<Tab>) -> Html {
    let counts = group.counts.last();
    let fields = fields(&group.name);
    // Beside a filtered list, "all" could be taken for the listed ones.
    let is_filtered = !view.search().is_empty() || !view.query.get("reason").is_empty();
    html! {
        div.tools {
            div.tabs {
                @for tab in Tab::SHOWN {
                    a href=(view.link("queue", &[fields[0], fields[1], ("stage", tab.name())]))
                        aria-current=[(current == Some(tab)).then_some("true")] {
                        (tab.title(view)) " " span.soft { (group.count(tab)) }
                    }
                }
            }
            div.row {
                @if current == Some(Tab::Retrying) && counts.delayed > 0 && !is_filtered {
                    (actions::button(view, Verb::RetryAll, &fields))
                } @else if counts.dead > 0 && !is_filtered {
                    (actions::button(view, Verb::ReplayAll, &fields))
                    (actions::button(view, Verb::PurgeDead, &fields))
                }
                @if group.can_pause {
                    (actions::button(
                        view,
                        if group.is_paused { Verb::Resume } else { Verb::Pause },
                        &fields,
                    ))
                }
            }
        }
        @if let Some(stage) = current {
            (parts::search_with(
                view,
                &t!(view, "ID, task, argument, key or error", "ID、任务、参数、键或错误"),
                &[("stage", stage.name())],
            ))
        }
    }
}
