//! `althing gossip`, between real processes. The simulator has the faults of the network.

use std::io::Write as _;
use std::net::{TcpStream, UdpSocket};

use rustix::process::Signal;
use serde_json::json;

use crate::support::{Background, Site, code, stderr, wait_until};

const OLD: &str = "b2xkIGtleSBvZiB0aGUgdGVzdHM=";
const NEW: &str = "bmV3IGtleSBvZiB0aGUgdGVzdHM=";
const IN_USE: &str = "the keys of the file are in use";

/// Returns the node and its address.
fn join(site: &Site, options: &str) -> (Background, String) {
    let listen = if options.contains("--listen") { "" } else { "--listen 127.0.0.1:0 " };
    let line = format!("gossip join -o json {listen}{options}");
    let node = Background::of(site.command(&line, ""));
    let address = node.json()["address"].as_str().expect("text").to_owned();
    (node, address)
}

/// Waits until a node lists these names, states and tags.
fn wait_for(site: &Site, options: &str, expected: &str) {
    wait_until(expected, || {
        let listed = site.feed(&format!("gossip list --all --seed {options}"), "").stdout;
        let row = |line: &str| {
            let cells = Vec::from_iter(line.split('\t'));
            [cells[0], cells[2], cells[3]].join(" ").trim().to_owned()
        };
        Vec::from_iter(String::from_utf8_lossy(&listed).lines().map(row)).join(", ") == expected
    });
}

#[test]
fn nodes_join_change_tags_fail_return_and_leave() {
    let site = Site::new();
    let (_a, seed) = join(&site, "--name a --tag role=web --probe-interval 500ms");
    let watch = Background::of(site.command(&format!("gossip watch -o json --seed {seed}"), ""));
    let (b, at_b) = join(&site, &format!("--name b --seed {seed} --tag old=1"));
    let (mut c, at_c) = join(&site, &format!("--name c --seed {at_b},{seed}"));
    let wait_for_event = |name: &str, event: &str| {
        while Some(watch.json()).is_some_and(|it| it["name"] != name || it["event"] != event) {}
    };
    wait_for_event("b", "joined");

    let changed = site.json(&format!("gossip tag --seed {at_b} role=db,a=b --unset old"));
    assert_eq!(changed["tags"], json!({ "role": "db,a=b" }));
    wait_for(&site, &at_c, "a alive role=web, b alive role=db,a=b, c alive");
    let web = site.json(&format!("gossip list --seed 127.0.0.1:1,{seed} --tag role=web"));
    assert_eq!(web["members"].as_array().map(Vec::len), Some(1));
    assert!(web["members"][0]["age_seconds"].as_f64() > changed["age_seconds"].as_f64());

    b.signal(Signal::STOP);
    wait_for_event("b", "failed");
    b.signal(Signal::CONT);
    wait_for_event("b", "joined");
    c.signal(Signal::TERM);
    assert_eq!(c.ended().0, Some(0));
    b.signal(Signal::KILL);
    wait_for(&site, &seed, "a alive role=web, b failed role=db,a=b, c left");
    assert_eq!(site.prints(&format!("gossip list --seed {seed}")).lines().count(), 1);
}

#[test]
fn a_seed_can_start_late_and_a_name_has_one_node() {
    let site = Site::new();
    let seed = format!("127.0.0.1:{}", althing_testbed::free_port());
    let (early, _) = join(&site, &format!("--name early --seed {seed}"));
    early.wait_for_error("no seed answers");
    let (node, _) = join(&site, &format!("--name seed --listen {seed} --seed {seed}"));
    wait_for(&site, &seed, "early alive, seed alive");

    let twin =
        site.feed(&format!("gossip join --listen 127.0.0.1:0 --name early --seed {seed}"), "");
    assert!(code(&twin) == Some(10) && stderr(&twin).contains("already has this name"), "{twin:?}");
    early.signal(Signal::KILL);
    let _moved = join(&site, &format!("--name early --seed {seed} --tag life=2"));
    wait_for(&site, &seed, "early alive life=2, seed alive");

    let mut watch = Background::of(site.command(&format!("gossip watch --seed {seed}"), ""));
    assert!(watch.line().starts_with("joined\tearly"));
    node.signal(Signal::KILL);
    assert_eq!(watch.ended().0, Some(5));
}

#[test]
fn keys_rotate_while_the_nodes_run_and_strangers_change_nothing() {
    let site = Site::new();
    site.bash(&format!("echo {OLD} | tee old a > b; echo {NEW} > new"));
    let (a, seed) = join(&site, "--name a --key-file a");
    let (b, at_b) = join(&site, &format!("--name b --key-file b --seed {seed}"));
    [&a, &b].iter().for_each(|node| _ = node.wait_for_error(IN_USE));
    for keys in [[OLD, NEW], [NEW, OLD], [NEW, ""]] {
        for (file, node) in [("a", &a), ("b", &b)] {
            site.bash(&format!("echo {} > next; mv next {file}", keys.join(" ")));
            node.signal(Signal::HUP);
            node.wait_for_error(IN_USE);
        }
    }
    site.bash("echo short > a");
    a.wait_for_error("the keys stay");

    let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let mut idle = Vec::from_iter((0..200).map(|_| TcpStream::connect(&seed).expect("it listens")));
    for (length, stream) in idle.iter_mut().enumerate().skip(150) {
        let garbage = Vec::from_iter((0..length * 9).map(|_| rand::random::<u8>()));
        socket.send_to(&garbage[..garbage.len() - 1350], &seed).expect("it is sent");
        let _ = stream.write_all(&garbage);
    }
    a.wait_for_error("ignoring 127.0.0.1");
    for line in ["list --key-file old", "tag x=1", "join --listen 127.0.0.1:0 --key-file old"] {
        let output = site.feed(&format!("gossip {line} --seed {seed}"), "");
        assert!(code(&output) == Some(8) && !stderr(&output).contains(OLD), "{line}: {output:?}");
    }
    site.prints(&format!("gossip tag --key-file new --seed {at_b} key=new"));
    wait_for(&site, &format!("{seed} --key-file new"), "a alive, b alive key=new");
}

#[test]
fn a_setting_that_cannot_work_is_refused() {
    let site = Site::new();
    site.bash(&format!("echo {OLD} > key"));
    let (_node, seed) = join(&site, &format!("--name a --tag big={}", "x".repeat(400)));
    for (line, cause) in [
        ("join --listen 0.0.0.0:0", "needs a key"),
        ("join --listen 0.0.0.0:0 --key-file key", "advertise it"),
        ("join --listen 127.0.0.1", "write HOST:PORT"),
        ("join --listen 127.0.0.1:0 --tag a=1 --tag a=2", "given twice"),
        (&format!("join --listen {seed}"), "cannot listen"),
        (&format!("join --listen 127.0.0.1:0 --advertise {seed}"), "another program answers"),
        ("join --listen 127.0.0.1:0 --advertise [::1]:1", "different IP versions"),
        (&format!("list --seed {seed} --key-file {OLD}"), "cannot read the key file"),
        (&format!("tag --seed {seed} more={}", "x".repeat(200)), "the limit is 512"),
    ] {
        let output = site.feed(&format!("gossip {line}"), "");
        let message = stderr(&output);
        assert!(code(&output) == Some(2) && message.contains(cause), "{line}: {output:?}");
        assert!(!message.contains(OLD), "{message}");
    }
}
