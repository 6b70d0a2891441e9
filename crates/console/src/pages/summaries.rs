//! The line and the chart that the overview has for each section.

use althing::ErrorKind;
use althing::health::{Metric, Part, Problem, Report};
use maud::{Html, html};

use crate::health::Checked;
use crate::html::chart;
use crate::html::format::{line, number};
use crate::html::layout::icon;
use crate::html::parts::Tone;
use crate::section::Section;
use crate::view::{Missing, Read, View};

pub(super) fn show(view: &View, part: Part, read: &Read<Checked>) -> Html {
    let section = Section::of(part);
    let text = match read {
        Ok(it) if it.report.findings.iter().all(|it| it.problem != Problem::Unreadable) => {
            text(view, part, it)
        }
        Err(Missing::Pending) => t!(view, "Reading…", "正在读取…"),
        Err(Missing::Failed(error)) if error.kind() == ErrorKind::Unsupported => {
            t!(view, "Not checked", "未检查")
        }
        _ => t!(view, "Cannot be read", "无法读取"),
    };
    html! {
        li {
            div {
                a href=(view.link(section.route, &[])) {
                    (icon(section)) (section.title(view.language))
                }
                p { (text) }
            }
            @if let Ok(checked) = read { (chart(part, checked)) }
        }
    }
}

fn text(view: &View, part: Part, Checked { report, figure }: &Checked) -> String {
    let total = |metric| report.sum(metric, &[]);
    let count = |metric| report.gauges_of(metric).count();
    let charted = number(*figure.last());
    match part {
        Part::Cluster => {
            let up = total(Metric::NodeUp);
            let all = count(Metric::NodeUp);
            let leader = report.gauges_of(Metric::NodeLeads).find(|it| it.value == 1);
            let leader = line(leader.map_or("–", |it| &it.labels[0].1));
            t!(view, "{up} of {all} up, leader {leader}", "{up}/{all} 在线，领导者 {leader}")
        }
        Part::Locks => {
            let all = number(report.sum(Metric::Locks, &["all"]));
            t!(view, "{all} in use, {charted} contended", "{all} 个使用中，{charted} 个有争用")
        }
        Part::Queues => {
            let queues = view.count(total(Metric::Queues), "queue", "个队列");
            t!(view, "{queues}, {charted} unfinished", "{queues}，{charted} 条未完成")
        }
        Part::Jobs => running_and_ended(view, report, Metric::Jobs),
        Part::Sagas => {
            let running = number(total(Metric::Sagas));
            t!(view, "{running} running", "{running} 个运行中")
        }
        Part::Schedules => view.count(count(Metric::ScheduleProcesses), "schedule", "个定时任务"),
        Part::Shares => {
            let shares = view.count(count(Metric::SharePeers), "share", "项分发");
            let peers = view.count(total(Metric::SharePeers), "peer", "个节点");
            t!(view, "{shares}, {peers}", "{shares}，{peers}")
        }
        Part::Outbox => view.count(*figure.last(), "pending row", "行待发送"),
        _ => view.count(total(Metric::Prepared), "prepared transaction", "个已准备的事务"),
    }
}

fn running_and_ended(view: &View, report: &Report, metric: Metric) -> String {
    let [running, ended] = ["running", "ended"].map(|it| number(report.sum(metric, &[it])));
    t!(view, "{running} running, {ended} ended", "{running} 个运行中，{ended} 个已结束")
}

fn chart(part: Part, Checked { report, figure }: &Checked) -> Html {
    let tasks = |states| report.sum(Metric::JobTasks, states);
    match part {
        Part::Cluster => chart::line(&figure.rates(|it| *it), Tone::Active),
        Part::Locks => chart::line(&figure.levels(|it| *it), Tone::Warm),
        Part::Queues | Part::Outbox => chart::line(&figure.levels(|it| *it), Tone::Active),
        Part::Jobs if tasks(&[]) > 0 => chart::bar(&[(tasks(&["done"]), Tone::Good)], tasks(&[])),
        _ => html! {},
    }
}
