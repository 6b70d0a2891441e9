//! The keys, a page at a time and without their values.

use std::sync::Arc;

use althing::kv::{ListedKey, is_listed, is_reserved, reserved_prefix};
use althing::{Error, Page};
use maud::{Html, html};

use crate::html::command::Command;
use crate::html::parts::{self, Tone, badge, named_link, show};
use crate::html::table::{Row, cells, figure, table, text, word};
use crate::section::Section;
use crate::servers::Servers;
use crate::view::View;

/// Leaves out Althing's own keys unless they are sought. A week of sagas would bury all others.
async fn load(
    servers: Arc<Servers>,
    mut page: Page,
    _: Option<Arc<Vec<ListedKey>>>,
) -> Result<Vec<ListedKey>, Error> {
    let kv = servers.althing().await?.kv();
    let mut keys = Vec::new();
    let is_shown = |key: &str, page: &Page| is_listed(key, page.prefix());
    while keys.len() < page.limit() {
        let found = kv.list_keys(&page).await?;
        let last = found.get(page.limit() - 1).map(|it| it.key.clone());
        keys.extend(found.into_iter().filter(|it| is_shown(&it.key, &page)));
        let Some(last) = last else { break };
        let past_reserved = reserved_prefix(&last).map(|it| format!("{it}{}", char::MAX));
        page = page.after(past_reserved.unwrap_or_default().max(last));
    }
    Ok(keys)
}

pub(super) async fn page(view: &View) -> Html {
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
    let first = Command::on_key(view, "put", "greeting").argument("hello");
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
        (Command::on_key(view, "list", view.search()).footer(view))
    }
}
