//! The nodes of an Althing or etcd cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use althing::Error;
use althing::cluster::{Node, Report, Status};
use maud::{Markup, html};

use super::finding::{Finding, Survey};
use crate::history::History;
use crate::html::chart;
use crate::html::command::Command;
use crate::html::format::{Since, line, number, or_dash, quoted, rate, size, tally};
use crate::html::parts::{Tone, badge, cause, notice, show, stat};
use crate::html::table::{Row, cells, figure, table, text, word};
use crate::section::Section;
use crate::servers::Servers;
use crate::view::{Missing, Read, View};

/// The number of unapplied entries from which a node is behind.
const LAG_MAX: u64 = 1000;

struct Cluster {
    status: Status,
    commits: History<u64>,
    lags: BTreeMap<u64, History<u64>>,
    /// When the console first saw each node fail to respond, without seeing it respond since.
    down_since: BTreeMap<u64, Instant>,
}

async fn load(servers: Arc<Servers>, (): (), last: Option<Arc<Cluster>>) -> Result<Cluster, Error> {
    let status = servers.cluster()?.status().await?;
    let last = last.as_deref();
    let last = last.filter(|it| it.commits.is_recent());
    let mut lags = BTreeMap::new();
    let mut down_since = BTreeMap::new();
    let mut commit = 0;
    for Node { id, report, .. } in &status.nodes {
        if let Ok(report) = report {
            lags.insert(*id, History::extend(last.and_then(|it| it.lags.get(id)), report.lag));
            commit = commit.max(report.commit);
        } else {
            let since = last.and_then(|it| it.down_since.get(id).copied());
            down_since.insert(*id, since.unwrap_or_else(Instant::now));
        }
    }
    let commits = History::extend(last.map(|it| &it.commits), commit);
    Ok(Cluster { status, commits, lags, down_since })
}

async fn read(view: &View) -> Read<Cluster> {
    view.read(Section::CLUSTER, (), load).await
}

impl Cluster {
    fn leader(&self) -> Option<&Node> {
        self.status.nodes.iter().find(|it| Some(it.id) == self.status.leader)
    }

    fn up(&self) -> usize {
        self.status.nodes.len() - self.down_since.len()
    }

    fn commit_chart(&self) -> Markup {
        chart::line(&self.commits.rates(|it| *it), Tone::Active)
    }
}

pub(super) async fn page(view: &View) -> Markup {
    let content = |cluster: &Cluster| {
        let up = cluster.up();
        let all = cluster.status.nodes.len();
        let leader = match cluster.leader() {
            Some(node) => quoted(&node.name),
            None => html! { span.bad { (t!(view, "None", "无")) } },
        };
        let term = cluster.status.nodes.iter().filter_map(|it| Some(it.report.as_ref().ok()?.term));
        let nodes = html! { span.bad[up < all] { (up) " / " (all) } };
        let commits = or_dash(cluster.commits.rate(|it| *it).map(rate));
        html! {
            @for (name, kind) in &cluster.status.alarms {
                (notice(Tone::Bad, &t!(view, "Alarm {kind}", "告警 {kind}"), quoted(name)))
            }
            div.stats {
                (stat(&t!(view, "Leader", "领导者"), leader, ""))
                (stat(&t!(view, "Nodes that respond", "有响应的节点"), nodes, ""))
                (stat(&t!(view, "Term", "任期"), or_dash(term.max()), ""))
                (stat(&t!(view, "Commits per second", "每秒提交"), commits, cluster.commit_chart()))
            }
            (nodes_table(view, cluster))
        }
    };
    html! {
        (show(view, &read(view).await, content))
        @if view.servers().cluster().is_ok() { (Command::on_cluster(view, "status").footer(view)) }
    }
}

fn nodes_table(view: &View, cluster: &Cluster) -> Markup {
    let row = |node: &Node| {
        let role = match &node.report {
            Err(_) => badge(Tone::Bad, t!(view, "No response", "无响应")),
            Ok(_) if Some(node.id) == cluster.status.leader => {
                badge(Tone::Good, t!(view, "Leader", "领导者"))
            }
            Ok(_) if node.is_learner => badge(Tone::Plain, t!(view, "Learner", "学习者")),
            Ok(_) if node.is_witness => badge(Tone::Plain, t!(view, "Witness", "见证者")),
            Ok(_) => badge(Tone::Plain, t!(view, "Follower", "跟随者")),
        };
        let of = |value: fn(&Report) -> String| or_dash(node.report.as_ref().ok().map(value));
        let lags =
            cluster.lags.get(&node.id).map(|it| chart::line(&it.levels(|it| *it), Tone::Warm));
        let cells = cells![
            html! { span.name { (quoted(&node.name)) } },
            role,
            of(|it| number(it.term)),
            of(|it| number(it.commit)),
            or_dash(node.report.as_ref().ok().map(|it| tally(it.lag))),
            lags.unwrap_or_default(),
            of(|it| size(it.bytes)),
            of(|it| line(&it.version)),
            or_dash(node.address.as_ref().map(quoted)),
            node.report.as_ref().err().map(cause).unwrap_or_default(),
        ];
        Row::new(node.id, cells)
    };
    let columns = [
        text("Node", "节点"),
        word("Role", "角色"),
        figure("Term", "任期"),
        figure("Commit", "已提交"),
        figure("Lag", "落后"),
        word("Recent lag", "近期落后"),
        figure("Size", "大小"),
        word("API", "API"),
        word("Address", "地址"),
        text("Problem", "问题"),
    ];
    table(view, columns, cluster.status.nodes.iter().map(row))
}

pub(super) async fn survey(view: &View) -> Result<Survey, Missing> {
    let cluster = read(view).await?;
    let link = view.link("cluster", &[]);
    let up = cluster.up();
    let all = cluster.status.nodes.len();
    let mut findings = Vec::new();
    let finding = |tone, name: &str, problem, runbook: &str, command| {
        let runbook =
            t!(view, "Runbook: docs/runbook/{runbook}.md", "运维手册：docs/runbook/{runbook}.md");
        Finding::new(tone, &link, name, problem)
            .why(runbook)
            .command(Command::on_cluster(view, command))
    };
    if cluster.leader().is_none() {
        let problem = t!(view, "No leader, so nothing can be written", "没有领导者，无法写入");
        findings.push(finding(Tone::Bad, "", problem, "no-leader", "status"));
    }
    for (name, kind) in &cluster.status.alarms {
        let problem = t!(view, "Alarm {kind}", "告警 {kind}");
        let runbook = if kind == "NOSPACE" { "space" } else { "corrupt" };
        findings.push(finding(Tone::Bad, name, problem, runbook, "alarm list"));
    }
    for Node { id, name, report, .. } in &cluster.status.nodes {
        findings.extend(match report {
            Err(error) => {
                let down = finding(
                    Tone::Bad,
                    name,
                    t!(view, "Does not respond", "无响应"),
                    "down",
                    "status",
                );
                let why =
                    format!("{} · {}", line(error.message()), down.why.as_deref().unwrap_or(""));
                Some(down.why(why).since(Some(Since::AtLeast(cluster.down_since[id].elapsed()))))
            }
            Ok(report) if report.quota.is_some_and(|it| report.bytes > it / 5 * 4) => {
                let problem = t!(view, "Over 80% of its quota", "已用超过配额的 80%");
                Some(finding(Tone::Warm, name, problem, "space", "status"))
            }
            // One sample can be large only because the nodes were asked at different moments.
            Ok(report) => cluster.lags[id]
                .has_held_for(|it| *it > LAG_MAX)
                .filter(|it| !it.is_zero())
                .map(|since| {
                    let lag = number(report.lag);
                    let problem = t!(view, "{lag} entries behind", "落后 {lag} 条日志");
                    finding(Tone::Warm, name, problem, "lagging", "status")
                        .since(Some(Since::AtLeast(since)))
                }),
        });
    }
    let leader = cluster.leader().map_or_else(|| "–".to_owned(), |it| line(&it.name));
    let summary = t!(view, "{up} of {all} up, leader {leader}", "{up}/{all} 在线，领导者 {leader}");
    Ok(Survey { summary, chart: Some(cluster.commit_chart()), findings })
}
