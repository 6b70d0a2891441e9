//! The nodes of an Althing or etcd cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use althing::Error;
use althing::cluster::{Node, Report, Status};
use maud::{Html, html};

use crate::history::History;
use crate::html::chart;
use crate::html::command::Command;
use crate::html::format::{line, number, or_dash, quoted, rate, size, tally};
use crate::html::parts::{Tone, badge, cause, notice, show, stat};
use crate::html::table::{Row, cells, figure, table, text, word};
use crate::section::Section;
use crate::servers::Servers;
use crate::view::{Read, View};

struct Cluster {
    status: Status,
    commits: History<u64>,
    lags: BTreeMap<u64, History<u64>>,
}

async fn load(servers: Arc<Servers>, (): (), last: Option<Arc<Cluster>>) -> Result<Cluster, Error> {
    let status = servers.health.cluster()?.status().await?;
    let last = last.as_deref();
    let mut lags = BTreeMap::new();
    let mut commit = 0;
    for Node { id, report, .. } in &status.nodes {
        if let Ok(report) = report {
            lags.insert(*id, History::extend(last.and_then(|it| it.lags.get(id)), report.lag));
            commit = commit.max(report.commit);
        }
    }
    let commits = History::extend(last.map(|it| &it.commits), commit);
    Ok(Cluster { status, commits, lags })
}

async fn read(view: &View) -> Read<Cluster> {
    view.read(Section::CLUSTER, (), load).await
}

impl Cluster {
    fn leader(&self) -> Option<&Node> {
        self.status.nodes.iter().find(|it| Some(it.id) == self.status.leader)
    }

    fn up(&self) -> usize {
        self.status.nodes.iter().filter(|it| it.report.is_ok()).count()
    }

    fn commit_chart(&self) -> Html {
        chart::line(&self.commits.rates(|it| *it), Tone::Active)
    }
}

pub(super) async fn page(view: &View) -> Html {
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
        @if view.servers().health.cluster().is_ok() {
            (Command::on_cluster(view, "server status").footer(view))
        }
    }
}

fn nodes_table(view: &View, cluster: &Cluster) -> Html {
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
