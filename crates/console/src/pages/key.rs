//! One key: its value, and the editor that saves it by compare-and-set.

use std::sync::Arc;

use althing::kv::{Entry, is_reserved};
use althing::{Error, ErrorKind, Page};
use maud::{Html, html};

use super::require;
use crate::actions::{self, Verb};
use crate::html::command::Command;
use crate::html::format::{BODY_BYTES_MAX, Body, size};
use crate::html::parts::{self, Tone, hidden, notice, show};
use crate::section::Section;
use crate::servers::Servers;
use crate::view::View;

pub(crate) struct Key {
    pub(crate) revision: u64,
    expires: bool,
    body: Body,
    /// The value, if the editor would save it unchanged.
    draft: Option<Draft>,
}

/// The text in the editor.
#[derive(Clone, Default)]
pub(crate) struct Draft {
    pub(crate) text: String,
    /// A browser sends every line end as CR LF, so the form says which kind the value has.
    pub(crate) has_crlf: bool,
}

impl Draft {
    fn of(value: &[u8]) -> Option<Self> {
        let text = str::from_utf8(value).ok().filter(|it| it.len() <= BODY_BYTES_MAX)?;
        let draft = Self { text: text.to_owned(), has_crlf: text.contains('\r') };
        let is_text = !text.contains(|it: char| it.is_control() && !"\t\r\n".contains(it));
        (is_text && draft.value() == text).then_some(draft)
    }

    /// Returns the text with the value's kind of line ends.
    pub(crate) fn value(&self) -> String {
        let text = self.text.replace("\r\n", "\n").replace('\r', "\n");
        if self.has_crlf { text.replace('\n', "\r\n") } else { text }
    }
}

/// Fails for a key whose value the console neither shows nor changes.
pub(crate) fn refuse_reserved(key: &str) -> Result<(), Error> {
    if !is_reserved(key) {
        return Ok(());
    }
    Err(Error::new(ErrorKind::Input, "this key is Althing's own, and can hold secrets or commands")
        .with_hint("use the page of its job, schedule, share or saga"))
}

async fn entry(servers: &Servers, key: &str) -> Result<Entry, Error> {
    refuse_reserved(key)?;
    require(servers.althing().await?.kv().get(key).await?, "key")
}

pub(crate) async fn load(servers: &Servers, key: &str) -> Result<Key, Error> {
    let Entry { value, revision, .. } = entry(servers, key).await?;
    let listed = servers.althing().await?.kv().list_keys(&Page::new(key, 1)).await?;
    let expires = listed.iter().any(|it| it.key == key && it.expires);
    Ok(Key { revision, expires, body: Body::new(&value), draft: Draft::of(&value) })
}

/// Returns the whole value, for a download.
pub(crate) async fn value(view: &View) -> Result<Vec<u8>, Error> {
    Ok(entry(view.servers(), view.query.get("name")).await?.value)
}

pub(super) async fn page(view: &View) -> Html {
    let name = view.query.get("name");
    if is_reserved(name) {
        view.hold_still();
        let text = t!(
            view,
            "It can hold secrets or commands, so the console neither shows nor changes it.",
            "其中可能含有密钥或命令，因此控制台不显示也不修改它。"
        );
        return notice(
            Tone::Plain,
            &t!(view, "This key is Althing's own", "这是 Althing 的内部键"),
            text,
        );
    }
    let load = |servers: Arc<Servers>, name: String, _| async move { load(&servers, &name).await };
    let read = view.read(Section::KEYS, name.to_owned(), load).await;
    let content = |key: &Key| {
        html! {
            (facts(view, key))
            (key.body.show(view))
            div.row {
                @if view.app.can_write && key.draft.is_some() {
                    a.button href=(view.link_to("edit", name)) { (t!(view, "Edit", "编辑")) }
                }
                a.button href=(view.link_to("download", name)) { (t!(view, "Download", "下载")) }
                (actions::button(view, Verb::DeleteKey, &[("name", name)]))
                @if view.app.can_write && key.draft.is_none() { span.note { (not_editable(view)) } }
            }
        }
    };
    html! {
        (show(view, &read, content)) (Command::on_key(view, "get", name).footer(view))
    }
}

fn facts(view: &View, key: &Key) -> Html {
    let expiry = if key.expires { t!(view, "Yes", "是") } else { t!(view, "No", "否") };
    parts::facts(&[
        (t!(view, "Revision", "修订版本"), html! { (key.revision) }),
        (t!(view, "Size", "大小"), html! { (size(key.body.bytes)) }),
        (t!(view, "Expires", "会过期"), html! { (expiry) }),
    ])
}

pub(super) async fn edit_page(view: &View) -> Html {
    let name = view.query.get("name");
    if name.is_empty() {
        view.hold_still();
        return editor(view, "", 0, &Draft::default());
    }
    let content = |key: &Key| match &key.draft {
        Some(draft) => {
            html! { (expiry_warning(view, key)) (editor(view, name, key.revision, draft)) }
        }
        None => html! { p { (not_editable(view)) } },
    };
    show(view, &view.read_once(load(view.servers(), name)).await, content)
}

/// Returns the editor with the text of a failed save, beside what the key holds now.
pub(crate) async fn after_failure(view: &View, name: &str, revision: u64, draft: &Draft) -> Html {
    match view.read_once(load(view.servers(), name)).await {
        Ok(key) if key.revision != revision && revision != 0 => html! {
            h2 { (t!(view, "The value now", "当前的值")) }
            (key.body.show(view))
            (expiry_warning(view, &key))
            h2 { (t!(view, "Your text, which would replace it", "你的内容（保存后将替换当前的值）")) }
            (editor(view, name, key.revision, draft))
        },
        _ => editor(view, name, revision, draft),
    }
}

fn not_editable(view: &View) -> String {
    t!(
        view,
        "The editor would damage this value: it is binary, mixes line ends, or exceeds 64 KiB.",
        "编辑器会损坏此值：它是二进制数据、混用了换行符，或超过 64 KiB。"
    )
}

fn expiry_warning(view: &View, key: &Key) -> Html {
    let text = t!(
        view,
        "Saving removes its expiry or lease, so it stays until somebody deletes it.",
        "保存会移除它的过期时间或租约，此后它会一直保留，直到被删除。"
    );
    html! { @if key.expires { (notice(Tone::Warm, &t!(view, "This key expires", "此键会过期"), text)) } }
}

/// With the revision 0, it creates a key that must not exist.
fn editor(view: &View, name: &str, revision: u64, draft: &Draft) -> Html {
    let expected = revision.to_string();
    let ends = if draft.has_crlf { "crlf" } else { "lf" };
    let back = if revision == 0 { view.link("keys", &[]) } else { view.link_to("key", name) };
    html! {
        form.card method="post" action=(view.link("act", &[])) {
            (hidden(&[("verb", Verb::SaveKey.word()), ("expected", &expected), ("ends", ends)]))
            @if revision == 0 {
                label {
                    (t!(view, "Key", "键"))
                    input name="name" value=(name) required spellcheck="false";
                }
            } @else { (hidden(&[("name", name)])) }
            label {
                (t!(view, "Value", "值"))
                // The parser drops the first line end after the tag.
                textarea name="value" rows="16" spellcheck="false" { "\n" (draft.text) }
            }
            div.row {
                button.primary { (Verb::SaveKey.label(view)) }
                a.button href=(back) { (t!(view, "Back", "返回")) }
                span.note { (t!(view,
                    "It is saved only if nobody else has written the key meanwhile.",
                    "仅当其间没有其他人写入此键时才会保存。")) }
            }
        }
    }
}

#[test]
fn only_a_value_that_survives_a_browser_is_editable() {
    for value in ["", "a\nb\n", "\na", "a\r\nb\r\n", "\u{feff}a\t"] {
        let draft = Draft::of(value.as_bytes()).expect(value);
        let text = draft.text.replace("\r\n", "\n").replace('\n', "\r\n");
        assert_eq!(Draft { text, ..draft }.value(), value);
    }
    for value in [&b"a\r\nb\n"[..], b"a\rb", b"\0", b"\xff", &[b'a'; BODY_BYTES_MAX + 1]] {
        assert!(Draft::of(value).is_none());
    }
}
