//! The prepared transactions in databases, which hold their locks until somebody resolves them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use althing::transaction::Prepared;
use althing::{Error, ErrorKind};
use futures_util::future::join_all;
use maud::{Markup, html};

use super::finding::{Finding, Survey};
use crate::html::command::Command;
use crate::html::format::{Since, line, quoted};
use crate::html::parts::{self, Tone, badge, show};
use crate::html::table::{Row, cells, figure, table, text, word};
use crate::section::Section;
use crate::servers::{Database, Servers};
use crate::view::{Missing, Read, View};

/// A healthy transaction stays prepared for milliseconds.
const OVERDUE: Duration = Duration::from_secs(10);

struct Branch {
    prepared: Prepared,
    /// MySQL reports no age.
    first_seen: Instant,
}

impl Branch {
    fn since(&self) -> Since {
        self.prepared.age.map_or_else(|| Since::AtLeast(self.first_seen.elapsed()), Since::Exactly)
    }
}

/// Lists one database's prepared transactions, with the oldest first.
async fn load(
    servers: Arc<Servers>,
    index: usize,
    last: Option<Arc<Vec<Branch>>>,
) -> Result<Vec<Branch>, Error> {
    let database = &servers.databases[index];
    let failed = |error| Error::new(ErrorKind::Server, format!("{}: {error}", database.name));
    let prepared = database.connection().await?.prepared().await.map_err(failed)?;
    let seen: std::collections::HashMap<_, _> = last
        .iter()
        .flat_map(|it| it.iter())
        .map(|it| (it.prepared.name(), it.first_seen))
        .collect();
    let branch = |prepared: Prepared| Branch {
        first_seen: seen.get(&prepared.name()).copied().unwrap_or_else(Instant::now),
        prepared,
    };
    let mut branches: Vec<_> = prepared.into_iter().map(branch).collect();
    branches.sort_by_key(|it| (std::cmp::Reverse(it.prepared.age), it.first_seen));
    Ok(branches)
}

/// Reads each database on its own, so that one that is down hides no other.
async fn read(view: &View) -> Vec<(&Database, Read<Vec<Branch>>)> {
    let databases = &view.servers().databases;
    let reads: Vec<_> =
        (0..databases.len()).map(|index| view.read(Section::IN_DOUBT, index, load)).collect();
    databases.iter().zip(join_all(reads).await).collect()
}

fn command(view: &View, start: Command) -> Command {
    let add = |command: Command, it: &Database| {
        command.server("--database", &format!("{}={}", it.name, it.url))
    };
    view.servers().databases.iter().fold(start, add)
}

pub(super) async fn page(view: &View) -> Markup {
    if view.servers().databases.is_empty() {
        view.hold_still();
        let start =
            Command::on_engine(view, "console").option("--database", "bank=postgres://app@db/bank");
        let advice = t!(
            view,
            "Start the console with the databases that take part in two-phase commit:",
            "启动控制台时，请指定参与两阶段提交的数据库："
        );
        return parts::empty(
            view,
            &t!(view, "No database is named", "未指定数据库"),
            &advice,
            &start,
        );
    }
    let columns = [
        text("Prepared transaction", "已准备的事务"),
        word("Prepared by", "来源"),
        figure("Age", "时长"),
    ];
    let reads = read(view).await;
    let content = |database: &Database, branches: &Vec<Branch>| {
        let row = |it: &Branch| {
            let origin = if it.prepared.transaction().is_some() {
                "Althing".to_owned()
            } else {
                t!(view, "Another program", "其他程序")
            };
            let tone = if it.since().duration() >= OVERDUE { Tone::Bad } else { Tone::Plain };
            Row::new(
                (&database.name, it.prepared.name()),
                cells![quoted(it.prepared.name()), origin, badge(tone, it.since().show(view))],
            )
        };
        let (shown, pager) = parts::page_by_position(view, branches);
        html! {
            @if branches.is_empty() {
                div.empty { p { (t!(view, "Nothing is in doubt", "没有未决事务")) } }
            }
            (table(view, columns, shown.iter().map(row)))
            (pager)
        }
    };
    html! {
        @for (database, read) in &reads {
            h2 { (quoted(&database.name)) }
            (show(view, read, |it| content(database, it)))
        }
        p.note { (t!(view,
            "There is no button here, because resolving one branch by hand can break atomicity. \
             This command resolves Althing's transactions from their decision log, \
             if you replace LOG by the URL that the application uses:",
            "这里没有按钮，因为手动了结单个分支可能破坏原子性。下面的命令依据决策日志了结 Althing 的事务，\
             请把 LOG 换成应用所用的 URL：")) }
        (command(view, Command::plain("txn sweep --log LOG")).show(view))
        (command(view, Command::plain("txn orphans")).footer(view))
    }
}

pub(super) async fn survey(view: &View) -> Result<Survey, Missing> {
    if view.servers().databases.is_empty() {
        return Err(Missing::Failed(Error::new(
            ErrorKind::Unsupported,
            "the console has no --database",
        )));
    }
    let mut findings = Vec::new();
    let mut total = Some(0);
    let link = view.link("in-doubt", &[]);
    for (database, read) in read(view).await {
        let finding = |problem| Finding::new(Tone::Bad, &link, &database.name, problem);
        total = total.zip(read.as_ref().ok()).map(|(total, it)| total + it.len());
        match read {
            Err(Missing::Pending) => findings.push(Finding {
                tone: Tone::Warm,
                ..finding(t!(view, "No response yet", "尚未响应"))
            }),
            Err(Missing::Failed(error)) => findings
                .push(finding(t!(view, "Cannot be read", "无法读取")).why(line(error.to_string()))),
            Ok(branches) => {
                let overdue = branches.iter().filter(|it| it.since().duration() >= OVERDUE).count();
                if let Some(oldest) = branches.first().filter(|_| overdue > 0) {
                    let count = view.count(overdue, "prepared transaction", "个已准备的事务");
                    let stuck = finding(t!(view, "{count} holding locks", "{count}仍持有锁"))
                        .why(line(oldest.prepared.name()));
                    findings.push(
                        stuck
                            .since(Some(oldest.since()))
                            .command(command(view, Command::plain("txn orphans"))),
                    );
                }
            }
        }
    }
    let summary = total.map_or_else(
        || t!(view, "Cannot be read", "无法读取"),
        |it| view.count(it, "prepared transaction", "个已准备的事务"),
    );
    Ok(Survey { summary, chart: None, findings })
}
