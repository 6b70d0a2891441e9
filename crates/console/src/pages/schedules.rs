//! The schedules, with their last and next ticks.

use std::sync::Arc;
use std::time::SystemTime;

use althing::queue::headline;
use althing::schedule::Status;
use althing::{Error, Page};
use maud::{Html, html};

use super::{finding, message};
use crate::actions::{self, Verb};
use crate::html::command::Command;
use crate::html::format::{line, or_dash, quoted};
use crate::html::parts::{self, Tone, badge, show};
use crate::html::table::{BUTTONS, Row, cells, figure, table, text, word};
use crate::section::Section;
use crate::servers::Servers;
use crate::view::View;

async fn load(
    servers: Arc<Servers>,
    page: Page,
    _: Option<Arc<Vec<Status>>>,
) -> Result<Vec<Status>, Error> {
    servers.althing().await?.list_schedules_page(&page).await
}

fn next_tick(view: &View, schedule: &Status) -> Html {
    let next = schedule.cron().and_then(|it| it.next_after(SystemTime::now()));
    match view.servers().health.overdue(schedule) {
        Some(overdue) => badge(Tone::Bad, finding::summary(view, &overdue)),
        None if schedule.is_paused => badge(Tone::Warm, t!(view, "Paused", "已暂停")),
        None => or_dash(next.filter(|_| schedule.processes > 0).map(|it| view.time(it))),
    }
}

fn outcome(view: &View, schedule: &Status) -> Html {
    let state = match (&schedule.last, &schedule.outcome) {
        (None, _) => html! { span.soft { (t!(view, "Not yet run", "尚未运行")) } },
        (_, None) => badge(Tone::Active, t!(view, "Running", "运行中")),
        _ if schedule.is_only_sent => badge(Tone::Plain, t!(view, "Sent", "已发送")),
        (_, Some(Ok(()))) => badge(Tone::Good, t!(view, "Succeeded", "成功")),
        (_, Some(Err(_))) => badge(Tone::Bad, t!(view, "Failed", "失败")),
    };
    html! {
        @if let Some((group, id)) = &schedule.message {
            a href=(message::link(view, group, id)) { (state) }
        } @else { (state) }
        @if let Some(why) = &schedule.failure {
            @if !matches!(schedule.outcome, Some(Err(_))) { (t!(view, " Before:", " 上一次：")) }
            " " (quoted(headline(why))) (parts::traceback(view, why))
        }
    }
}

pub(super) async fn page(view: &View) -> Html {
    let row = |schedule: &Status| {
        let cells = cells![
            html! {
                span.name { (quoted(&schedule.name)) }
                @if let Some(command) = &schedule.command { br; code.soft { (line(command)) } }
            },
            html! {
                code { (line(&schedule.expression)) } " " span.soft { (line(&schedule.zone)) }
            },
            or_dash(schedule.last.as_ref().map(|it| view.time(it.0))),
            outcome(view, schedule),
            or_dash(schedule.last.as_ref().map(|it| quoted(line(&it.1)))),
            next_tick(view, schedule),
            html! {
                @if schedule.processes == 0 { (badge(Tone::Warm, 0)) }
                @else { (schedule.processes) }
            },
            actions::button(view, Verb::RunNow, &[("name", &schedule.name)]),
        ];
        Row::new(&schedule.name, cells)
    };
    let columns = [
        text("Schedule", "定时任务"),
        text("Times", "时间表"),
        word("Last tick", "上次触发"),
        text("Result", "结果"),
        text("Machine", "机器"),
        word("Next tick", "下次触发"),
        figure("Processes", "进程数"),
        BUTTONS,
    ];
    let first = Command::on_engine(view, "cron")
        .argument("demo")
        .argument("* * * * *")
        .followed_by(" -- date");
    let content = |schedules: &Vec<Status>| {
        let (shown, pager) = parts::page_by_name(view, schedules, |it| &it.name);
        html! {
            (parts::search(view, &t!(view, "Start of a name", "名称的前缀")))
            @if shown.is_empty() {
                (parts::empty(view, &t!(view, "There are no schedules", "还没有定时任务"),
                    &t!(view,
                        "Any number of machines run a schedule, and each tick runs once. Try one:",
                        "定时任务可在任意多台机器上运行，每次触发只执行一次。试一试："), &first))
            }
            (table(view, columns, shown.iter().map(row)))
            (pager)
        }
    };
    html! {
        (show(view, &view.read(Section::SCHEDULES, view.page(), load).await, content))
        (Command::on_engine(view, "cron list").footer(view))
    }
}
