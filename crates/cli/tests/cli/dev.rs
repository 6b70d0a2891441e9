//! `althing server dev`.

use std::io::{BufRead as _, BufReader};
use std::net::TcpStream;
use std::process::Stdio;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;

use crate::support::{Process, TEST_TIMEOUT, althing, http, http_get, wait_until};

/// A running `althing server dev` and the JSON description that it printed.
struct Dev {
    process: Process,
    about: Value,
    /// The time from process start to the first output line.
    ready: Duration,
}

impl Dev {
    fn start(arguments: &[&str]) -> Self {
        let started = Instant::now();
        let mut process = Process::spawn(
            althing()
                .args(["server", "dev", "--ports", "random", "-o", "json"])
                .args(arguments)
                .stdout(Stdio::piped()),
        );
        let mut line = String::new();
        let out = process.stdout.take().expect("the stream is piped");
        BufReader::new(out).read_line(&mut line).expect("the command prints its description");
        let ready = started.elapsed();
        let about = serde_json::from_str(&line).expect("one line of JSON");
        Self { process, about, ready }
    }

    fn ports(&self) -> Vec<u16> {
        let endpoints = self.about["endpoints"].as_array().expect("a list");
        endpoints
            .iter()
            .filter_map(|endpoint| endpoint.as_str()?.rsplit_once(':')?.1.parse().ok())
            .collect()
    }

    fn endpoints(&self) -> String {
        let ports = self.ports();
        ports.iter().map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>().join(",")
    }

    /// Sends SIGINT and returns the exit code.
    fn interrupt(mut self) -> Option<i32> {
        self.process.signal(Signal::INT);
        let start = Instant::now();
        loop {
            if let Some(status) = self.process.try_wait().expect("the child's status") {
                return status.code();
            }
            assert!(start.elapsed() < TEST_TIMEOUT, "the process did not exit");
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

fn put(port: u16, key: &str, value: &str) {
    use base64::Engine as _;
    let encode = |text: &str| base64::engine::general_purpose::STANDARD.encode(text);
    let body = format!("{{\"key\": \"{}\", \"value\": \"{}\"}}", encode(key), encode(value));
    let (status, response) = http(port, "POST", "/v3/kv/put", &body).expect("a response");
    assert_eq!(status, 200, "{response}");
}

#[test]
fn a_cluster_starts_serves_and_ends_with_control_c() {
    let dev = Dev::start(&[]);
    put(dev.ports()[0], "a", "b");
    println!("from the start of the process to readiness: {:?}", dev.ready);
    assert_eq!(dev.about["nodes"].as_array().map(Vec::len), Some(3));
    let has_role = |node: &Value| node["leads"].is_boolean();
    assert!(dev.about["nodes"].as_array().expect("nodes").iter().all(has_role));
    let data = dev.about["nodes"][0]["data"].as_str().expect("a folder").to_owned();
    assert!(std::path::Path::new(&data).is_dir());
    assert_eq!(dev.interrupt(), Some(0));
    assert!(!std::path::Path::new(&data).exists(), "the temporary folder is left behind");
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs root"]
fn a_port_of_another_network_names_another_cluster() {
    let dev = Dev::start(&[]);
    let line = format!("unshare --net althing server dev kill n1 --endpoints {}", dev.endpoints());
    let (exit, _, messages) = crate::support::Site::new().enter(&line);
    assert_eq!(exit, Some(5), "{messages}");
}

#[test]
fn a_node_is_killed_and_returns_with_its_data() {
    let dev = Dev::start(&[]);
    let run = |line: &str| {
        let output =
            althing().args(line.split(' ')).args(["--endpoints", &dev.endpoints()]).output();
        let output = output.expect("the process runs");
        (output.status.code(), String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let succeeds = |line: &str| wait_until(line, || run(line).0 == Some(0));
    let is_listening = |port: &&u16| TcpStream::connect(("127.0.0.1", **port)).is_ok();
    let listening = || dev.ports().iter().filter(is_listening).count();

    let (_, leader) = run("server dev kill leader");
    assert_eq!(listening(), 2, "{leader}");
    succeeds("kv put color red");
    succeeds(&format!("server dev restart {leader}"));
    assert_eq!(listening(), 3);
    assert_eq!(run("server dev kill n4").0, Some(3));

    for name in ["n1", "n2", "n3"] {
        succeeds(&format!("server dev kill {name}"));
    }
    assert_eq!((listening(), run("server dev kill leader").0), (0, Some(7)));
    for name in ["n1", "n2", "n3"] {
        succeeds(&format!("server dev restart {name}"));
    }
    wait_until("the key is back", || run("kv get color").1 == "red");
    assert_eq!(dev.interrupt(), Some(0));
}

#[test]
fn kept_data_is_there_after_a_restart_on_other_ports() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let data = folder.path().display().to_string();
    let first = Dev::start(&["--data", &data, "--nodes", "1"]);
    put(first.ports()[0], "kept", "yes");
    assert_eq!(first.interrupt(), Some(0));

    let second = Dev::start(&["--data", &data, "--nodes", "1"]);
    let got = althing()
        .args(["kv", "get", "kept", "-o", "raw", "--endpoints", &second.endpoints()])
        .output()
        .expect("the process runs");
    assert_eq!(String::from_utf8_lossy(&got.stdout).trim_end(), "yes");
    assert_eq!(second.interrupt(), Some(0));

    let other = althing()
        .args(["server", "dev", "--data", &data, "--nodes", "3", "--ports", "random"])
        .output()
        .expect("the process runs");
    assert_eq!(other.status.code(), Some(1), "the folder belongs to another cluster: {other:?}");
}

#[test]
fn a_multi_paxos_cluster_restarts_only_as_multi_paxos() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let data = folder.path().display().to_string();
    let dev = Dev::start(&["--consensus", "paxos", "--data", &data]);
    assert_eq!(dev.about["consensus"], "paxos");
    put(dev.ports()[1], "kept", "yes");
    assert_eq!(dev.interrupt(), Some(0));
    let other = althing()
        .args(["server", "dev", "--data", &data, "--ports", "random"])
        .output()
        .expect("the process runs");
    let stderr = String::from_utf8_lossy(&other.stderr);
    assert!(other.status.code() == Some(1) && stderr.contains("--consensus paxos"), "{stderr}");
    let again = Dev::start(&["--consensus", "paxos", "--data", &data]);
    let got = althing()
        .args(["kv", "get", "kept", "-o", "raw", "--endpoints", &again.endpoints()])
        .output()
        .expect("the process runs");
    assert_eq!(got.stdout, b"yes", "{got:?}");
    assert_eq!(again.interrupt(), Some(0));
}

#[test]
fn a_tls_cluster_prints_its_client_certificates() {
    let dev = Dev::start(&["--tls"]);
    let flags = ["cacert", "cert", "key"].map(|name| {
        let file = dev.about[name].as_str().expect("a file").to_owned();
        [format!("--{name}"), file]
    });
    let endpoint = dev.about["endpoints"][1].as_str().expect("an endpoint");
    assert!(endpoint.starts_with("https://"), "{endpoint}");
    let run = |arguments: &[&str]| {
        let mut command = althing();
        command.args(["--endpoints", endpoint]).args(arguments);
        command.output().expect("the process runs")
    };
    assert!(run(&[&["kv", "put", "a", "b"], &flat(&flags)[..]].concat()).status.success());
    assert!(!run(&["kv", "get", "a"]).status.success());
    let status = run(&[&["server", "status", "-o", "raw"], &flat(&flags)[..]].concat());
    assert_eq!(String::from_utf8_lossy(&status.stdout).matches("follower").count(), 2);
    assert_eq!(dev.interrupt(), Some(0));
}

fn flat(flags: &[[String; 2]]) -> Vec<&str> {
    flags.iter().flatten().map(String::as_str).collect()
}

#[test]
fn monitoring_pages_respond_on_every_node() {
    let dev = Dev::start(&[]);
    for port in dev.ports() {
        for (path, expected) in [
            ("/version", "\"etcdserver\""),
            ("/health", "\"health\":\"true\""),
            ("/livez", "ok"),
            ("/readyz?verbose", "[+]linearizable_read ok"),
            ("/metrics", "althing_server_has_leader 1"),
        ] {
            // A node is correctly not ready during an election.
            let start = Instant::now();
            loop {
                let (status, body) = http_get(port, path).expect("a response");
                if status == 200 && body.contains(expected) {
                    break;
                }
                assert!(start.elapsed() < TEST_TIMEOUT, "{path}: {status} {body}");
                std::thread::sleep(Duration::from_millis(50));
            }
        }
    }
}
