//! `althing run --send`, with workers that have neither the program nor the data.

use std::process::Command;

use rustix::process::Signal;

use crate::support::{self, Background, Site, code, stderr, wait_until};

fn site_with_app() -> Site {
    let site = Site::new();
    site.bash(
        r#"mkdir -p app/data; echo one > app/data/a; echo two > app/data/b
        printf '#!/bin/sh\ntr a-z A-Z < "$1"\n' > app/upper; chmod +x app/upper"#,
    );
    site
}

/// Each machine has its own cache.
pub(super) fn on(machine: &str, site: &Site, line: &str) -> Command {
    let mut command = site.command(line, "");
    command.env("XDG_CACHE_HOME", site.path(machine));
    command
}

pub(super) fn prints(mut command: Command) -> String {
    let output = support::feed(&mut command, b"");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs linux")]
fn a_detached_job_outlives_its_submitter_its_files_and_a_restart_of_its_worker() {
    let site = site_with_app();
    site.prints("run first --detach -- true ::: a");
    let line = "run up --detach --after first --send app -- ./upper {} ::: data/a data/b";
    let mut submitter = Background::of(on("here", &site, line));
    submitter.wait_for_error("waiting until a worker has the files");
    let mut worker = Background::of(on("one", &site, "work --only up"));
    assert_eq!(submitter.ended().0, Some(0));
    worker.signal(Signal::KILL);
    worker.ended();
    site.bash("rm -r app");

    // Only the cache of `one` has the files now.
    let _workers = ["one", "two"].map(|it| Background::of(on(it, &site, "work --only up")));
    let copies = || site.bash("ls two/*/*/*/files/app/upper | wc -l");
    wait_until("the new worker has a copy", || copies() == "1\n");
    site.prints("work --only first --wait 100ms");
    assert_eq!(site.prints("job results up --follow"), "ONE\nTWO\n");
}

#[test]
fn the_own_tasks_run_in_a_read_only_copy_and_other_files_need_another_job() {
    let site = site_with_app();
    let port = format!("--listen 127.0.0.1:{}", althing_testbed::free_port());
    let line = format!("run up {port} --send app/upper -- ls -l ::: upper");
    assert!(prints(on("here", &site, &line)).starts_with("-r-x"));
    let line = "run two --send app/upper --send app/data -- ./upper data/{} ::: a";
    assert_eq!(prints(on("here", &site, line)), "ONE\n");
    site.bash("echo new > app/data/a");
    for (line, cause) in [
        (line, "it has sent other files"),
        ("run x --send app -- ./app/upper ::: a", "write paths from there"),
        ("run x --send app/data/a -- ./upper ::: a", "a further --send"),
        ("run x --send app --cache-size 1KB -- true ::: a", "raise --cache-size"),
        ("run z --send app --joblog app/log -- true ::: a", "would change the sent files"),
        ("run w --send app -- cat ::: app/data/a", "\"app/data/a\" is not among the sent"),
    ] {
        let output = support::feed(&mut on("here", &site, line), b"");
        assert!(stderr(&output).contains(cause), "{line}: {output:?}");
        assert_ne!(code(&output), Some(0), "{line}");
    }
    assert_eq!(prints(on("here", &site, &line.replace("two", "two --replace"))), "NEW\n");

    ["up", "two", "x", "w"].iter().for_each(|job| _ = site.prints(&format!("job delete {job}")));
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let url = format!("sqlite:{}", site.path("engine.db").display());
    let kv = runtime.block_on(althing::Althing::connect(&url)).expect("it opens").kv();
    assert_eq!(runtime.block_on(kv.list("althing/shares/")).expect("readable").len(), 0);
}

#[test]
fn no_result_counts_after_the_copy_has_changed() {
    let site = site_with_app();
    for script in
        ["echo {} >> data/a", "rm data/{}", "touch data/{}.out", "chmod u+w ..; touch ../{}"]
    {
        let mut run = on("here", &site, "run j --replace -j 1 --send app --");
        let output = support::feed(run.arg(format!("chmod -R u+w .; cat data/a; {script}")), b"b");
        assert!(stderr(&output).contains("has changed the sent"), "{script}: {output:?}");
        assert_eq!((code(&output), output.stdout), (Some(1), Vec::new()));
    }
    assert_eq!(prints(on("here", &site, "run k --send app -- ls ::: ..")), "app\n");
    assert!(
        prints(on("here", &site, "run l --send app -- printenv ::: PWD")).ends_with("/files/app\n")
    );
}

#[test]
fn a_source_that_changes_before_any_worker_has_it_fails_the_run() {
    let site = site_with_app();
    let mut run = Background::of(on("here", &site, "run j -j 0 --send app -- true ::: a"));
    run.wait_for_error("sending");
    site.bash("echo new > app/data/a");
    let _worker = Background::of(on("one", &site, "work"));
    let (exit, message) = run.ended();
    assert!(exit == Some(1) && message.contains("--replace"), "{message}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs linux")]
fn the_cache_drops_the_copy_that_was_used_least_recently() {
    let site = Site::new();
    site.bash("for name in a b c; do head -c 400000 /dev/urandom > $name; done");
    for name in ["a", "b", "a", "c"] {
        let line = format!("run j --replace --cache-size 1MB --send {name} -- wc -c ::: {name}");
        assert_eq!(prints(on("here", &site, &line)), format!("400000 {name}\n"));
    }
    assert_eq!(site.bash("find here -type f -printf '%f\\n' | sort"), "a\nc\n");

    // A copy in use stays, and the next job waits for it.
    let run = |name: &str, command: &str| {
        let line = format!("run {name} --cache-size 500KB --send {name} --");
        let mut run = on("here", &site, &line);
        run.args([command, ":::", name]);
        Background::of(run)
    };
    let started = site.path("started");
    let go = site.path("go");
    let _first = run("a", &format!("touch {started:?}; until [ -e {go:?} ]; do sleep .1; done; :"));
    wait_until("the first job runs", || started.exists());
    let second = run("b", "wc -c");
    second.wait_for_error("waits for room");
    site.bash("touch go");
    assert_eq!(second.line(), "400000 b");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs linux")]
fn a_job_that_is_held_back_leaves_the_room_to_the_earlier_one() {
    let site = Site::new();
    site.bash("for name in a b; do head -c 400000 /dev/urandom > $name; done");
    let _earlier = Background::of(on("here", &site, "run earlier -j 0 --send a -- true ::: a"));
    wait_until("it is submitted", || site.prints("job").contains("earlier"));
    let line = "run later --cache-size 500KB --after earlier --send b -- wc -c ::: b";
    let later = Background::of(on("one", &site, line));
    wait_until("it has its copy", || !site.bash("ls one/*/*/*/files/b || true").is_empty());
    prints(on("one", &site, "work --only earlier --cache-size 500KB --wait 100ms"));
    assert_eq!(later.line(), "400000 b");
}

#[test]
fn a_worker_that_allows_only_some_programs_takes_no_files() {
    let site = site_with_app();
    let _submitter = Background::of(on("here", &site, "run up -j 0 --send app -- ./upper ::: a"));
    let worker = Background::of(on("one", &site, "work --allow ./upper --allow sh"));
    worker.wait_for_error("it sends files");
    assert!(!site.path("one").exists());
}
