//! The shared files and folders, with their peers.

use std::sync::Arc;

use althing::share::{Role, Status};
use althing::{Error, Page};
use maud::{Html, html};

use crate::html::chart;
use crate::html::command::Command;
use crate::html::format::{line, or_dash, quoted, tally};
use crate::html::parts::{self, Tone, badge, show};
use crate::html::table::{Row, cells, figure, table, text, word};
use crate::section::Section;
use crate::servers::Servers;
use crate::view::View;

async fn load(
    servers: Arc<Servers>,
    page: Page,
    _: Option<Arc<Vec<Status>>>,
) -> Result<Vec<Status>, Error> {
    servers.althing().await?.list_shares(&page).await
}

/// Returns the number of peers that have all of the content, and of those that fetch it.
fn peers(share: &Status) -> (u64, u64) {
    let fetching = share.peers.iter().filter(|it| it.0 == Role::Fetching).count();
    ((share.peers.len() - fetching) as u64, fetching as u64)
}

pub(super) async fn page(view: &View) -> Html {
    let row = |share: &Status| {
        let (whole, fetching) = peers(share);
        let state = match (whole, fetching) {
            _ if share.content.is_none() => {
                badge(Tone::Plain, t!(view, "Other version", "其他版本"))
            }
            (0, 0) => badge(Tone::Plain, t!(view, "Not served", "无人提供")),
            (0, _) => badge(Tone::Warm, t!(view, "No whole copy", "没有完整副本")),
            (_, 0) => badge(Tone::Good, t!(view, "Served", "提供中")),
            _ => badge(Tone::Active, t!(view, "Spreading", "分发中")),
        };
        let source = share.peers.iter().find(|it| it.0 == Role::Source);
        let cells = cells![
            html! { span.name { (quoted(&share.name)) } },
            state,
            html! {
                (chart::bar(&[(whole, Tone::Good), (fetching, Tone::Active)], whole + fetching))
                (tally(whole))
            },
            tally(fetching),
            or_dash(source.map(|it| quoted(line(&it.1)))),
            or_dash(share.content.as_ref().map(|it| view.time(it.1))),
            or_dash(share.content.as_ref().map(|it| html! { code title=(it.0) { (it.0[..12]) } })),
        ];
        Row::new(&share.name, cells)
    };
    let columns = [
        text("Share", "名称"),
        word("State", "状态"),
        word("Whole copies", "完整副本"),
        figure("Fetching", "获取中"),
        text("Source", "来源"),
        word("Published", "发布时间"),
        word("Digest", "摘要"),
    ];
    let first = Command::on_engine(view, "share").argument("model").argument("./model.bin");
    let content = |shares: &Vec<Status>| {
        let (shown, pager) = parts::page_by_name(view, shares, |it| &it.name);
        html! {
            (parts::search(view, &t!(view, "Start of a name", "名称的前缀")))
            @if shown.is_empty() {
                (parts::empty(view, &t!(view, "Nothing is shared", "还没有分发的文件"),
                    &t!(view, "A share brings a file or folder to many machines. Offer one:",
                        "文件分发把文件或目录送到多台机器。提供一个："), &first))
            }
            (table(view, columns, shown.iter().map(row)))
            (pager)
        }
    };
    html! {
        (show(view, &view.read(Section::SHARES, view.page(), load).await, content))
        (Command::on_engine(view, "share list").footer(view))
    }
}
