//! The prepared transactions in databases, which hold their locks until somebody resolves them.

use std::sync::Arc;

use althing::Error;
use althing::health::Age;
use althing::transaction::Prepared;
use futures_util::future::join_all;
use maud::{Html, html};

use crate::html::command::Command;
use crate::html::format::quoted;
use crate::html::parts::{self, Tone, badge, show};
use crate::html::table::{Row, cells, figure, table, text, word};
use crate::section::Section;
use crate::servers::{Database, Servers};
use crate::view::{Read, View};

type Branch = (Prepared, Age);

async fn load(
    servers: Arc<Servers>,
    index: usize,
    _: Option<Arc<Vec<Branch>>>,
) -> Result<Vec<Branch>, Error> {
    servers.health.prepared(index).await
}

/// Reads each database on its own, so that one that is down hides no other.
async fn read(view: &View) -> Vec<(&Database, Read<Vec<Branch>>)> {
    let databases = &view.servers().databases;
    let reads: Vec<_> =
        (0..databases.len()).map(|index| view.read(Section::IN_DOUBT, index, load)).collect();
    databases.iter().zip(join_all(reads).await).collect()
}

pub(super) async fn page(view: &View) -> Html {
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
        let row = |(prepared, age): &Branch| {
            let origin = if prepared.transaction().is_some() {
                "Althing".to_owned()
            } else {
                t!(view, "Another program", "其他程序")
            };
            let limit = view.servers().health.scope().thresholds.short_wait();
            let tone = if age.duration() >= limit { Tone::Bad } else { Tone::Plain };
            Row::new(
                (&database.name, prepared.name()),
                cells![quoted(prepared.name()), origin, badge(tone, view.age(*age))],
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
        (Command::plain("txn sweep --log LOG").with_databases(view).show(view))
        (Command::plain("txn orphans").with_databases(view).footer(view))
    }
}
