//! The rows of an application's outbox, by queue.

use std::collections::BTreeMap;
use std::sync::Arc;

use althing::Error;
use althing::outbox::Backlog;
use maud::{Html, html};

use crate::actions::{self, Verb};
use crate::history::History;
use crate::html::chart;
use crate::html::command::Command;
use crate::html::format::{line, number, or_dash, quoted, tally};
use crate::html::parts::{self, Tone, alarming, show, stat};
use crate::html::table::{Row, cells, figure, table, text};
use crate::section::Section;
use crate::servers::Servers;
use crate::view::View;

struct Outbox {
    backlogs: Vec<Backlog>,
    pending: History<u64>,
    /// Why the rows of each queue are late.
    obstacles: BTreeMap<String, String>,
}

async fn load(servers: Arc<Servers>, (): (), last: Option<Arc<Outbox>>) -> Result<Outbox, Error> {
    let outbox = servers.outbox()?;
    let last = last.as_deref();
    let backlogs = outbox.backlogs().await?;
    let mut obstacles = BTreeMap::new();
    for backlog in &backlogs {
        obstacles.extend(
            servers.health.stalled(backlog).await.and_then(|it| Some((it.name, line(it.cause?)))),
        );
    }
    let pending =
        History::extend(last.map(|it| &it.pending), backlogs.iter().map(|it| it.pending).sum());
    Ok(Outbox { backlogs, pending, obstacles })
}

impl Outbox {
    fn refused(&self) -> u64 {
        self.backlogs.iter().map(|it| it.refused).sum()
    }

    fn chart(&self) -> Html {
        chart::line(&self.pending.levels(|it| *it), Tone::Active)
    }
}

pub(super) async fn page(view: &View) -> Html {
    if view.servers().outbox_url.is_none() {
        view.hold_still();
        let start =
            Command::on_engine(view, "console").option("--outbox", "postgres://shop@db/shop");
        let advice = t!(
            view,
            "Start the console with the database that has the table althing_outbox:",
            "启动控制台时，请指定 althing_outbox 表所在的数据库："
        );
        return parts::empty(
            view,
            &t!(view, "No outbox is named", "未指定发件箱"),
            &advice,
            &start,
        );
    }
    let content = |outbox: &Outbox| {
        let row = |it: &Backlog| {
            let why = html! {
                @if let Some(why) = outbox.obstacles.get(&it.queue) { div { (quoted(why)) } }
                @for (reason, rows) in it.reasons.iter().take(10) {
                    div { (number(*rows)) " × " (quoted(line(reason))) }
                }
            };
            let oldest = or_dash(it.oldest.map(|it| view.duration(it)));
            let name = html! { span.name { (quoted(line(&it.queue))) } };
            Row::new(
                &it.queue,
                cells![name, tally(it.pending), oldest, alarming(Tone::Bad, it.refused), why],
            )
        };
        let columns = [
            text("Queue", "队列"),
            figure("Pending", "待发送"),
            figure("Longest wait", "最长等待"),
            figure("Refused", "被拒绝"),
            text("Reason", "原因"),
        ];
        let refused = html! { span.bad[outbox.refused() > 0] { (number(outbox.refused())) } };
        let (shown, pager) = parts::page_by_position(view, &outbox.backlogs);
        html! {
            div.stats {
                (stat(&t!(view, "Pending", "待发送"), number(*outbox.pending.last()), outbox.chart()))
                (stat(&t!(view, "Refused", "被拒绝"), refused, ""))
            }
            @if outbox.refused() > 0 { div.row { (actions::button(view, Verb::RetryOutbox, &[])) } }
            @if shown.is_empty() {
                div.empty {
                    h2 { (t!(view, "The outbox is empty", "发件箱是空的")) }
                    p { (t!(view,
                        "A row is here from its commit until a relay has sent it.",
                        "一行记录从事务提交起留在这里，直到中继将它发出。")) }
                }
            }
            (table(view, columns, shown.iter().map(row)))
            (pager)
        }
    };
    html! {
        (show(view, &view.read(Section::OUTBOX, (), load).await, content))
        (Command::on_outbox(view, "list").footer(view))
    }
}
