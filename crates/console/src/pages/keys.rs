//! The keys, a page at a time and without their values.

use std::sync::Arc;

use althing::Page;
use althing::kv::{ListedKey, is_reserved};
use maud::{Markup, html};

use crate::html::command::Command;
use crate::html::parts::{self, Tone, badge, named_link, show};
use crate::html::table::{Row, cells, figure, table, text, word};
use crate::section::Section;
use crate::servers::Servers;
use crate::view::View;

pub(super) async fn page(view: &View) -> Markup {
    let load = |servers: Arc<Servers>, page: Page, _| async move {
        servers.althing().await?.kv().list_keys(&page).await
    };
    let read = view.read(Section::KEYS, view.page(), load).await;
    let row = |listed: &ListedKey| {
        let notes = html! {
            @if is_reserved(&listed.key) { (badge(Tone::Plain, t!(view, "Internal", "内部"))) }
            @if listed.expires { (badge(Tone::Active, t!(view, "Expires", "会过期"))) }
        };
        let name = named_link(&view.link_to("key", &listed.key), &listed.key);
        Row::new(&listed.key, cells![name, notes, listed.revision])
    };
    let columns = [text("Key", "键"), word("Note", "备注"), figure("Revision", "修订版本")];
    let first = Command::on_key(view, "put", "greeting", "put(KEY, \"hello\")");
    let first = if view.servers().cluster().is_ok() { first.argument("hello") } else { first };
    let content = |keys: &Vec<ListedKey>| {
        let (shown, pager) = parts::page_by_name(view, keys, |it| &it.key);
        html! {
            @if shown.is_empty() {
                (parts::empty(view, &t!(view, "There are no keys", "还没有键"),
                    &t!(view, "Keys hold configuration and small state. Write one:",
                        "键用于保存配置和少量状态。写入一个："), &first))
            }
            (table(view, columns, shown.iter().map(row)))
            (pager)
        }
    };
    html! {
        div.tools {
            (parts::search(view, &t!(view, "Start of a key", "键的前缀")))
            @if view.app.can_write {
                a.button href=(view.link("edit", &[])) { (t!(view, "New key", "新建键")) }
            }
        }
        (show(view, &read, content))
        (Command::on_key(view, "get --prefix --keys-only", view.search(), "list(KEY)").footer(view))
    }
}
