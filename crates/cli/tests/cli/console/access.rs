//! The token, the host name, the origin, and what it takes to leave loopback.

use althing::Althing;
use althing_testbed::{clean_command, program};
use tempfile::TempDir;

use super::{Console, run};
use crate::support::{Background, althing, stderr};

const ROUTES: &str = " cluster locks lock keys key edit download queues queue message jobs job \
    schedules shares outbox sagas saga in-doubt confirm act style.css live.js idiomorph.js \
    icon.svg workers find unknown /example.com";
const METHODS: [&str; 6] = ["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS"];
const PAUSE: &str = "verb=pause&name=mail";
const TOKEN: &str = "0123456789+abcdef/=";

fn engine() -> (TempDir, String) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let url = format!("sqlite:{}/a.db", folder.path().display());
    run(&url, "queue send mail hello");
    (folder, url)
}

fn is_paused(engine: &str) -> bool {
    run(engine, "queue list -o json").contains(r#""paused":true"#)
}

#[test]
fn every_route_refuses_strangers() {
    let (_folder, engine) = engine();
    let writable = Console::start(&engine, &["--write"]);
    let read_only = Console::start(&engine, &[]);
    let own = "Host: localhost";
    let origin = "Origin: http://localhost";
    let bearer = &*writable.bearer();
    for (route, method) in ROUTES.split(' ').flat_map(|route| METHODS.map(|it| (route, it))) {
        let request = format!("{method} /{route}?{PAUSE}");
        let refuses = |console: &Console, headers: &[&str], status| {
            let response = console.send(&request, headers, PAUSE);
            assert_eq!(response.status, status, "{request} {headers:?}");
            assert!(response.head.contains("default-src 'self'; frame-ancestors 'none'"));
        };
        refuses(&writable, &[own, origin], 401);
        refuses(&writable, &[own, origin, &read_only.bearer()], 401);
        for host in ["example.com", "localhost.example.com", "127.0.0.1.example.com", "a@localhost"]
        {
            refuses(&writable, &[&format!("Host: {host}"), origin, bearer], 421);
        }
        if !["GET", "HEAD"].contains(&method) {
            refuses(&read_only, &[own, origin, &read_only.bearer()], 405);
            refuses(&writable, &[own, bearer], 403);
            for foreign in
                ["Origin: http://localhost:1", "Origin: null", "Sec-Fetch-Site: same-site"]
            {
                refuses(&writable, &[own, foreign, bearer], 403);
            }
            refuses(&writable, &[own, origin, "Sec-Fetch-Site: cross-site", bearer], 403);
        }
        writable.send(&format!("GET /{route}?{PAUSE}"), &[own, origin, bearer], PAUSE);
    }
    assert!(!is_paused(&engine));
    assert!(!read_only.get("/queue?name=mail").contains("verb"));
    assert_eq!(writable.post(PAUSE).status, 303);
    assert!(is_paused(&engine));
    let logged = writable.process.lock().wait_for_error("an action is done");
    assert!(logged.contains(r#"action="pause" name="mail" from=127.0.0.1"#), "{logged}");
}

#[tokio::test]
async fn the_keys_of_althing_itself_are_neither_shown_nor_changed() {
    let (_folder, engine) = engine();
    let kv = Althing::connect(&engine).await.expect("the file opens").kv();
    let console = Console::start(&engine, &["--write"]);
    let roots = "althing/jobs althing/shares althing-transactions althing/decisions \
                 althing/bindings althing/transactions app/althing/jobs";
    for key in roots.split(' ').map(|root| format!("{root}/a")) {
        let revision = kv.put(&key, "hunter2").await.expect("it is written");
        for route in
            ["keys?q", "key?name", "edit?name", "download?name", "confirm?verb=delete-key&name"]
        {
            assert!(!console.get(&format!("/{route}={key}")).contains("hunter2"), "{route}");
        }
        for verb in ["save-key", "delete-key"] {
            let response =
                console.post(&format!("verb={verb}&name={key}&typed={key}&expected={revision}"));
            assert!(response.status == 422 && !response.body.contains("hunter2"), "{response:?}");
        }
        assert_eq!(kv.get(&key).await.expect("a response").map(|it| it.revision), Some(revision));
    }
    kv.put("page", "<script>").await.expect("it is written");
    let head =
        console.send("GET /download?name=page", &["Host: [::1]:1", &console.bearer()], "").head;
    assert!(["octet-stream", "attachment", "nosniff"].iter().all(|it| head.contains(it)), "{head}");
}

#[test]
fn beyond_loopback_it_needs_https_and_a_token_file() {
    let (folder, engine) = engine();
    std::fs::write(folder.path().join("token"), TOKEN).expect("it is writable");
    std::fs::write(folder.path().join("short"), "secret").expect("it is writable");
    // No machine has this address, so a missing check could not expose anything.
    for (options, reason) in [
        ("--listen 192.0.2.1:1 --token-file token", "needs HTTPS"),
        ("--listen 192.0.2.1:1 --token-file token --public-url http://a", "needs HTTPS"),
        ("--listen 192.0.2.1:1 --public-url https://a", "--token-file"),
        ("--listen 127.0.0.1:0 --public-url https://a", "--token-file"),
        ("--listen 127.0.0.1:0 --token-file short", "the token is invalid"),
        ("--token-file token --public-url ops.example.com", "the public URL is invalid"),
    ] {
        let mut command = althing();
        command
            .current_dir(&folder)
            .args(["console", "--engine", &engine])
            .args(options.split(' '));
        let (code, printed) = Background::of(command).ended();
        assert!(code == Some(2) && printed.contains(reason), "{options}: {printed}");
    }
}

#[test]
fn behind_a_proxy_it_has_the_public_name_and_path() {
    let (folder, engine) = engine();
    let file = format!("{}/token", folder.path().display());
    std::fs::write(&file, format!("\u{feff}{TOKEN}\r\n")).expect("it is writable");
    let public = "https://Ops.example.com:443/althing/";
    let console =
        Console::start(&engine, &["--write", "--token-file", &file, "--public-url", public]);
    assert_eq!(console.url, "https://ops.example.com/althing/");
    let head = console
        .send(&format!("GET /althing/queues?token={TOKEN}"), &["Host: ops.example.com"], "")
        .head;
    assert!(head.contains("Path=/althing;") && head.contains("HttpOnly; SameSite=Lax; Secure"));
    assert!(head.contains("url=/althing/queues\r\n"), "{head}");
    let cookie = head.split_once("set-cookie: ").and_then(|it| it.1.split(';').next());
    let cookie = format!("Cookie: other=é; {}", cookie.expect("it sets one"));
    // A proxy can pass on the name and the path, or replace both.
    for (host, path) in [("Host: ops.example.com", "/althing"), ("Host: 127.0.0.1", "")] {
        let page = console.send(&format!("GET {path}/queues"), &[host, &cookie], "").body;
        assert!(page.contains(r#"href="/althing/style.css""#), "{page}");
        let headers = [host, &cookie, "Origin: https://ops.example.com"];
        let done = console.send(&format!("POST {path}/act"), &headers, PAUSE);
        assert!(done.head.contains("location: /althing/queue?name=mail"), "{done:?}");
    }
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs curl"]
fn it_serves_https() {
    let curl = program("curl");
    let (folder, engine) = engine();
    let pair = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
    let [chain, key] = ["chain", "key"].map(|it| format!("{}/{it}", folder.path().display()));
    std::fs::write(&chain, pair.cert.pem()).expect("it is writable");
    std::fs::write(&key, pair.signing_key.serialize_pem()).expect("it is writable");
    let console = Console::start(&engine, &["--tls-cert", &chain, "--tls-key", &key]);
    let output = clean_command(curl)
        .args(["-fisS", "--noproxy", "*", "--cacert", &chain, &console.url])
        .output();
    let output = output.expect("curl runs");
    assert!(String::from_utf8_lossy(&output.stdout).contains("; Secure"), "{}", stderr(&output));
}

#[test]
fn the_sign_in_form_puts_the_token_into_no_address() {
    let (_folder, engine) = engine();
    let console = Console::start(&engine, &[]);
    let host = ["Host: localhost"];
    let form = console.send("GET /queue?name=mail", &host, "").body;
    let (_, rest) = form.split_once(r#"<form method="post" action=""#).expect("it posts");
    let action = rest.split('"').next().expect("an address").replace("&amp;", "&");
    let send = |token| console.send(&format!("POST {action}"), &host, &format!("token={token}"));
    let wrong = send("mistyped");
    assert!(wrong.status == 401 && wrong.body.contains("This token is wrong"), "{wrong:?}");
    assert!(!wrong.head.contains("set-cookie") && !wrong.body.contains("mistyped"), "{wrong:?}");
    let right = send(&console.token);
    assert!(right.head.contains("set-cookie") && !right.body.contains(&console.token), "{right:?}");
    assert!(right.head.contains("url=/queue?name=mail\r\n"), "{right:?}");
}

#[test]
fn a_scraper_needs_the_token_and_a_probe_does_not() {
    let (_folder, engine) = engine();
    let console = Console::start(&engine, &[]);
    for route in ["GET /metrics", "GET /health.json"] {
        assert_eq!(console.send(route, &["Host: localhost"], "").status, 401);
        assert_eq!(console.send(route, &["Host: console.svc", &console.bearer()], "").status, 200);
    }
    for route in ["GET /livez", "GET /readyz"] {
        assert_eq!(console.send(route, &["Host: console.svc"], "").body, "ok\n");
    }
}

/// The prefix is also the name of a page.
#[test]
#[cfg(feature = "servers")]
#[ignore = "needs nginx"]
fn the_guides_login_proxy_names_the_user_of_an_action() {
    let (folder, engine) = engine();
    let save = |name, text: &str| std::fs::write(folder.path().join(name), text).expect("writable");
    save("token", TOKEN);
    save("users", "ops:{PLAIN}pw\n");
    let options = format!(
        "--write --token-file {}/token --public-url https://a.example/queues",
        folder.path().display()
    );
    let options = Vec::from_iter(options.split(' ').chain(["--user-header", "X-Forwarded-User"]));
    let mut console = Console { token: TOKEN.to_owned(), ..Console::start(&engine, &options) };
    assert_eq!(console.post(PAUSE).status, 403);

    let guide = include_str!("../../../../../docs/guides/monitoring.md");
    let location = guide.split("```").find_map(|it| it.strip_prefix("nginx")).expect("a sample");
    let location = location
        .replace("/althing", "/queues")
        .replace("TOKEN", TOKEN)
        .replace("127.0.0.1:2378", &console.listen);
    console.listen = format!("127.0.0.1:{}", althing_testbed::free_port());
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|it| format!("{it}_temp_path t;"))
        .concat();
    let http =
        format!("access_log off; {paths} server {{ listen {}; {location} }}", console.listen);
    save("conf", &format!("daemon off; master_process off; pid p; events {{}} http {{ {http} }}"));
    let mut nginx = clean_command(program("nginx"));
    let _nginx = althing_testbed::Process::spawn(
        nginx.args(["-e", "stderr", "-c", "conf", "-p"]).arg(folder.path()),
    );
    crate::support::wait_until("nginx listens", || {
        std::net::TcpStream::connect(&console.listen).is_ok()
    });

    let login = "Authorization: Basic b3BzOnB3";
    let headers =
        ["Host: a.example", "Origin: https://a.example", login, "X-Forwarded-User: other"];
    for (path, title) in [("/queues/", "<title>Overview"), ("/queues/queues", "<title>Queues")] {
        assert!(console.send(&format!("GET {path}"), &headers, "").body.contains(title), "{path}");
    }
    assert_eq!(console.send("POST /queues/act", &headers, PAUSE).status, 303);
    let logged = console.process.lock().wait_for_error("an action is done");
    assert!(logged.contains(r#"user="ops""#), "{logged}");
}
