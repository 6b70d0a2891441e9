//! `althing lab`, and the lab of `althing server dev`. `crates/lab` tests the page itself.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use althing_testbed::{clean_command, program};
use serde_json::Value;

use crate::support::{Process, althing, http_get};

fn first_line(command: &mut Command) -> (Process, Value) {
    let mut process = Process::spawn(command.args(["-o", "json"]).stdout(Stdio::piped()));
    let line = BufReader::new(process.stdout.take().expect("it is piped"))
        .lines()
        .next()
        .expect("it prints a line");
    (process, serde_json::from_str(&line.expect("it is text")).expect("it is JSON"))
}

fn fetch(url: &str) -> String {
    let port = url.split([':', '/']).nth(4).and_then(|port| port.parse().ok());
    http_get(port.expect("the URL has a port"), "/").expect("it responds").1
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs lab"]
fn the_page_is_saved_and_served() {
    let page = program("lab");
    let page = std::fs::read_to_string(page).expect("it is readable");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("lab.html");
    assert!(althing().args(["lab", "--save"]).arg(&file).status().expect("it runs").success());
    assert!(std::fs::read_to_string(file).is_ok_and(|saved| saved == page));

    let link = "http://elsewhere/#seed=42&at=end&lang=zh";
    let (_lab, about) = first_line(althing().args(["lab", "--no-open", link]));
    let url = about["url"].as_str().expect("it has a URL");
    assert!(url.starts_with("http://127.0.0.1:") && url.ends_with("/#seed=42&at=end&lang=zh"));
    assert!(fetch(url) == page);

    for link in ["scene=raft&beat=4&embed=1", "lang=zh&ring=table,5&key=apple", "lang=zh"] {
        let (_lab, about) = first_line(althing().args(["lab", "--no-open", link]));
        assert!(about["url"].as_str().is_some_and(|url| url.ends_with(link)), "{link}");
    }

    let (_dev, about) =
        first_line(althing().args(["server", "dev", "--nodes", "1", "--ports", "random"]));
    assert!(fetch(about["lab"].as_str().expect("it has a URL")) == page);
}

#[test]
fn an_installed_command_has_the_committed_page() {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary folder");
    let program = folder.path().join("althing");
    let file = folder.path().join("lab.html");
    std::fs::hard_link(althing().get_program(), &program).expect("it is in the same folder tree");
    let saved = clean_command(program).args(["lab", "--save"]).arg(&file).status();
    assert!(saved.expect("it runs").success());
    let committed = clean_command("gzip").args(["-dc", "lab/lab.html.gz"]).output();
    let committed = committed.expect("gzip runs").stdout;
    assert!(committed.len() > 100_000 && std::fs::read(file).is_ok_and(|it| it == committed));
}

#[test]
fn an_invalid_link_is_a_usage_error() {
    let output = althing().args(["lab", "seed=x"]).output().expect("it runs");
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("`x` in the link"));
}
