//! The two pages that a browser sees before it has the cookie. They load nothing else.

use maud::{DOCTYPE, Html, html};

use crate::view::View;

/// The field of the address that marks a sent form. The token is in the body, which no proxy logs.
pub(crate) const SIGN_IN: &str = "sign-in";

const STYLE: &str = "\
    body { max-width: 26rem; margin: 18vh auto; padding: 0 1rem; font: 15px/1.5 system-ui } \
    h1 { font-size: 1.3rem } label { display: block } \
    input, button { padding: 0.4rem 0.7rem; margin: 0.3rem 0.3rem 0 0; font: inherit }";

/// Asks for the token. `nonce` admits the style.
pub(crate) fn form(view: &View, nonce: &str, was_wrong: bool) -> Html {
    let route = if view.route == "act" { "" } else { &view.route };
    let mut fields = view.query.without(&["token", SIGN_IN]);
    fields.push((SIGN_IN, "1"));
    let body = html! {
        style nonce=(nonce) { (STYLE) }
        h1 { "Althing" }
        @if was_wrong {
            p role="alert" { strong { (t!(view, "This token is wrong.", "令牌不正确。")) } }
        }
        p { (t!(view,
            "Open the address that the console has printed, or enter the token from its file.",
            "请打开控制台启动时打印的地址，或输入令牌文件中的令牌。")) }
        form method="post" action=(view.link(route, &fields)) {
            label for="token" { (t!(view, "Token", "令牌")) }
            input #token type="password" name="token" required autofocus;
            button { (t!(view, "Sign in", "登录")) }
        }
    };
    document(view, &body)
}

/// Returns the link to the page that the viewer has asked for.
pub(crate) fn target(view: &View) -> String {
    view.link_here(&[("token", ""), (SIGN_IN, "")])
}

pub(crate) fn accepted(view: &View, target: &str) -> Html {
    document(view, &html! { a href=(target) { (t!(view, "Open the console", "进入控制台")) } })
}

fn document(view: &View, body: &Html) -> Html {
    html! {
        (DOCTYPE)
        html lang=(view.language.pick("en", "zh-CN")) {
            head {
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { "Althing" }
            }
            body { main { (body) } }
        }
    }
}
