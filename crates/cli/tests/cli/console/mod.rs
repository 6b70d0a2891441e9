//! `althing console`: who may use it, what it costs the engine, and its pages in a browser.

mod access;
#[cfg(feature = "servers")]
mod browser;
mod engines;
#[cfg(feature = "servers")]
mod incidents;
mod probes;
mod stage;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use parking_lot::Mutex;

use crate::support::{Background, TEST_TIMEOUT, althing};

/// A running console.
struct Console {
    process: Mutex<Background>,
    /// The address that it has printed.
    url: String,
    listen: String,
    token: String,
}

#[derive(Debug)]
struct Response {
    status: u16,
    /// The status line and the headers.
    head: String,
    body: String,
}

impl Console {
    fn start(engine: &str, options: &[&str]) -> Self {
        let mut command = althing();
        command.args(["console", "-o", "json", "--listen", "127.0.0.1:0", "--engine", engine]);
        command.args(options);
        let process = Mutex::new(Background::of(command));
        let about = process.lock().json();
        let field = |name: &str| about[name].as_str().expect("it prints the field").to_owned();
        let token = field("url").split_once("token=").map(|it| it.1.to_owned());
        Self {
            process,
            url: field("url"),
            listen: field("listen"),
            token: token.unwrap_or_default(),
        }
    }

    /// Sends exactly these headers.
    fn send(&self, request: &str, headers: &[&str], body: &str) -> Response {
        let mut stream = TcpStream::connect(&self.listen).expect("the console listens");
        stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("the socket is open");
        let headers = headers.join("\r\n");
        let length = body.len();
        let head = format!("{request} HTTP/1.1\r\nConnection: close\r\nContent-Length: {length}");
        stream
            .write_all(format!("{head}\r\n{headers}\r\n\r\n{body}").as_bytes())
            .expect("it reads");
        let mut text = String::new();
        stream.read_to_string(&mut text).expect("it responds");
        let (head, body) = text.split_once("\r\n\r\n").expect("a response has a head");
        let status = head[9..12].parse().expect("a response has a status");
        Response { status, head: head.to_owned(), body: body.to_owned() }
    }

    fn bearer(&self) -> String {
        format!("Authorization: Bearer {}", self.token)
    }

    fn get(&self, target: &str) -> String {
        self.send(&format!("GET {target}"), &["Host: localhost", &self.bearer()], "").body
    }

    fn post(&self, form: &str) -> Response {
        self.send(
            "POST /act",
            &["Host: localhost", "Origin: http://localhost", &self.bearer()],
            form,
        )
    }

    fn wait_for(&self, target: &str, text: &str) -> String {
        let mut page = String::new();
        crate::support::wait_until(&format!("{target} has `{text}`"), || {
            page = self.get(target);
            page.contains(text)
        });
        page
    }
}

/// Runs a command on `engine`, and returns what it prints.
fn run(engine: &str, line: &str) -> String {
    let output = althing().env("ALTHING_ENGINE", engine).args(line.split(' ')).output();
    let output = output.expect("it starts");
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}
