//! `althing share` and `althing fetch`, between real processes.

use std::fs;
use std::os::unix::fs::FileExt as _;

use althing::kv::Write;
use althing_testbed::{clean_command, need};
use rand::RngExt as _;
use rustix::process::Signal;

use crate::support::{Background, Site, code, stderr, wait_until};

/// Several pieces, of which the last is short.
const BYTES: usize = 6_000_000;

pub(super) fn random_file(site: &Site, name: &str) -> Vec<u8> {
    let mut bytes = vec![0; BYTES];
    rand::rng().fill(&mut bytes[..]);
    fs::write(site.path(name), &bytes).expect("writable");
    bytes
}

/// Returns when the peer has a whole copy.
pub(super) fn serving(site: &Site, line: &str) -> Background {
    let peer = Background::of(site.command(&format!("{line} -o json"), ""));
    assert!(peer.json()["digest"].is_string());
    peer
}

pub(super) fn damage(site: &Site, name: &str) {
    let file = fs::File::options().write(true).open(site.path(name)).expect("it exists");
    file.write_all_at(b"damaged!", 3_000_000).expect("writable");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs linux")]
fn a_folder_arrives_whole_and_replaces_another_only_on_request() {
    let site = Site::new();
    site.bash(
        r"mkdir -p app/{empty,lib,'a b'}; touch app/none $'app/\377'; echo a > app/run
        seq 99999 > app/lib/big; for n in $(seq 300); do echo $n > app/lib/$n; done
        chmod +x app/run; chmod 600 app/none; ln -s ../run app/lib/link",
    );
    let list = |folder| site.bash(&format!("cd {folder}; find app -printf '%p %M %l\\n' | sort"));
    let mut source = serving(&site, "share app app");
    site.bash("mkdir -p to/app");
    assert_eq!(site.prints("fetch app to"), "to/app\n");
    assert_eq!(list("to"), list("."));
    assert_eq!(site.bash("diff -r app to/app; ls -A -I '.*.receipt' to"), "app\n");
    assert_eq!(site.json("fetch app to")["received"], 0);

    site.bash("touch to/app/own");
    let refused = site.feed("fetch app to", "");
    assert!(stderr(&refused).contains("at \"to/app/own\""), "{refused:?}");
    assert!(code(&refused) == Some(2) && site.path("to/app/own").exists());
    site.bash("chmod a-w to/app/lib");
    site.prints("fetch app to --replace --as app");
    assert_eq!(site.bash("diff -r app to/app; ls -A -I '.*.receipt' to"), "app\n");
    source.signal(Signal::TERM);
    assert_eq!((source.ended().0, site.prints("lock list")), (Some(0), String::new()));
}

#[test]
fn receivers_serve_each_other_after_kills_a_pause_and_damage() {
    let site = Site::new();
    let bytes = random_file(&site, "model");
    let source = serving(&site, "share model model");
    let seeds = ["whole", "killed", "paused", "damaged"];
    let seeds = seeds.map(|folder| serving(&site, &format!("fetch model {folder} --seed")));
    [&source, &seeds[1]].iter().for_each(|peer| peer.signal(Signal::KILL));
    seeds[2].signal(Signal::STOP);
    damage(&site, "damaged/model");
    let late = ["a", "b", "c"]
        .map(|it| (it, Background::of(site.command(&format!("fetch model {it}"), ""))));
    for (folder, mut peer) in late {
        let (exit, message) = peer.ended();
        assert_eq!(exit, Some(0), "{message}");
        assert!(fs::read(site.path(folder).join("model")).is_ok_and(|it| it == bytes));
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs linux")]
fn a_source_that_changes_fails_by_name_and_the_fetch_continues_later() {
    let site = Site::new();
    let bytes = random_file(&site, "model");
    let mut source = serving(&site, "share model model");
    damage(&site, "model");
    let mut failed = Background::of(site.command("fetch model to --wait 5s", ""));
    let (exit, message) = source.ended();
    assert!(exit == Some(1) && message.contains(r#"model\" has changed"#), "{message}");
    let (exit, message) = failed.ended();
    assert!(exit != Some(0) && message.contains("the rest of \"model\""), "{message}");
    assert!(!site.path("to/model").exists());

    // All pieces are stored now, but the damaged one.
    site.bash("cp model to/.althing-*/content*; cp -a to cut; cp -a to grown");
    fs::write(site.path("model"), &bytes).expect("writable");
    let _source = serving(&site, "share model model");
    assert_eq!(site.json("fetch model to")["received"], 256 << 10);
    assert!(fs::read(site.path("to/model")).is_ok_and(|it| it == bytes));

    // Another process has cut or extended the files of a fetch that has stopped.
    for (folder, size) in [("cut", "-9"), ("grown", "+9")] {
        site.bash(&format!("truncate -s {size} {folder}/.althing-*/content*"));
        site.prints(&format!("fetch model {folder}"));
        assert!(fs::read(site.path(folder).join("model")).is_ok_and(|it| it == bytes));
    }
}

#[test]
fn a_fetch_waits_for_its_source_and_garbage_harms_neither() {
    let site = Site::new();
    let mut early = Background::of(site.command("fetch note to --seed", ""));
    early.wait_for_error("waiting for a source");
    site.bash("echo hello > note");
    let source = Background::of(site.command("share note note -o json", ""));
    let address = source.json()["address"].as_str().expect("text").replace(':', "/");
    site.bash(&format!("head -c 999 /dev/urandom > /dev/tcp/{address}"));
    wait_until("the file appears", || site.file("to/note") == "hello\n");
    assert_eq!(early.line(), "to/note");
    early.signal(Signal::INT);
    assert_eq!(early.ended().0, Some(0));
    assert_eq!(site.json("fetch note again")["bytes"], 6);
}

#[test]
fn what_cannot_be_shared_or_stored_is_named() {
    let site = Site::new();
    site.bash("mkdir out special; ln -s ../engine.db out/link; mkfifo special/pipe; touch file");
    let _source = serving(&site, "share file file");
    for (line, cause) in [
        ("share a out", "\"out/link\" is a link that can lead out"),
        ("share a special", "pipe\" is a pipe"),
        ("share a absent", "cannot read \"absent\""),
        ("share a file --listen 127.0.0.1:0 --advertise 0.0.0.0", "cannot connect to"),
        ("fetch absent --wait 100ms", "there is no share `absent`"),
        ("fetch file file/below", "cannot write to"),
    ] {
        let output = site.feed(line, "");
        assert!(code(&output) != Some(0) && stderr(&output).contains(cause), "{line}: {output:?}");
    }
}

#[test]
fn the_newest_source_restores_a_name_that_the_engine_has_lost_or_rolled_back() {
    let site = Site::new();
    site.bash("mkdir one two; echo one > one/m; echo two > two/m");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let url = format!("sqlite:{}", site.path("engine.db").display());
    let kv = runtime.block_on(althing::Althing::connect(&url)).expect("it opens").kv();
    let key = "althing/shares/m";
    let read = || runtime.block_on(kv.get(key)).expect("readable").map(|it| it.value);
    let _old = serving(&site, "share m one/m");
    let first = read().expect("it is shared");
    let _new = serving(&site, "share m two/m");
    let second = read();
    for write in [Write::put(key, first), Write::delete(key)] {
        runtime.block_on(kv.write(write)).expect("writable");
        wait_until("the name is restored", || read() == second);
    }
    site.prints("fetch m to");
    assert_eq!(site.file("to/m"), "two\n");
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs namespaces"]
fn a_mount_is_not_replaced_and_a_full_disk_is_named() {
    need("namespaces").assert_declared();
    let site = Site::new();
    site.bash("mkdir -p app kept small to/app/data; touch kept/file");
    random_file(&site, "app/model");
    let _source = serving(&site, "share app app");
    let script = r#"mount --bind kept to/app/data; mount -t tmpfs -o size=1m none small
        "$0" fetch app to --replace; "$0" fetch app small"#;
    let mut private = clean_command("unshare");
    private.args(["--mount", "--map-root-user", "sh", "-c", script, env!("CARGO_BIN_EXE_althing")]);
    private.current_dir(site.path("")).env("ALTHING_ENGINE", "sqlite:engine.db");
    let message = stderr(&private.output().expect("unshare starts"));
    assert!(message.contains("is a mount point") && site.path("kept/file").exists(), "{message}");
    assert!(message.contains("needs 6000000 more bytes"), "{message}");
}
