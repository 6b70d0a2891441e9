//! `althing cron` as a user runs it. The conformance suite covers the engines.

use std::time::Duration;

use althing_testbed::is_soak;
use rustix::process::Signal;
use serde_json::Value;

use crate::support::{Background, Site, code, feed, stderr, wait_until};

/// The argument is split at spaces, so the fields have tabs between them.
const EVERY_SECOND: &str = "*\t*\t*\t*\t*\t*";

fn unix(tick: &str) -> u64 {
    let time = humantime::parse_rfc3339(&tick.replace("+00:00", "Z")).expect(tick);
    time.duration_since(std::time::UNIX_EPOCH).expect("after 1970").as_secs()
}

#[test]
fn no_tick_runs_twice_among_processes_that_are_killed() {
    let site = Site::new();
    let count = if is_soak() { 200 } else { 12 };
    let start = |index: usize| {
        Background::of(match index {
            0..3 => site.command(
                &format!("cron run {EVERY_SECOND} --lease 1s"),
                "echo $ALTHING_TICK >> ticks; sleep 0.3",
            ),
            _ => site.command(
                &format!("cron send {EVERY_SECOND} --lease 1s --missed all --send ticks"),
                "",
            ),
        })
    };
    let ran = || site.file("ticks").lines().map(unix).collect::<Vec<_>>();
    let mut processes: Vec<_> = (0..6).map(start).collect();
    let mut kills: u32 = 0;
    while ran().len() < count {
        std::thread::sleep(Duration::from_millis(rand::random_range(50..400)));
        let index = rand::random_range(0..processes.len());
        processes[index].signal(Signal::KILL);
        (processes[index], kills) = (start(index), kills + 1);
    }
    for process in &mut processes {
        process.signal(Signal::KILL);
        process.ended();
    }
    std::thread::sleep(Duration::from_secs(3));
    let before = ran().len();
    let restart = std::time::UNIX_EPOCH.elapsed().expect("after 1970").as_secs();
    let _restarted = [start(0), start(3)];
    wait_until("a tick runs", || ran().len() > before);
    let ran = ran();
    assert!(ran.is_sorted_by(|one, next| one < next), "a tick ran twice or late: {ran:?}");
    assert!(ran[before] >= restart, "only the latest missed tick runs: {ran:?}");

    let sent = || {
        let tick = |line: &str| unix(line.rsplit('\t').next().expect("a body"));
        site.prints("queue peek ticks").lines().map(tick).collect::<Vec<_>>()
    };
    wait_until("the missed ticks are sent", || sent().last() >= Some(&restart));
    let sent = sent();
    assert!(sent.is_sorted_by(|one, next| one + 1 == *next), "each tick is sent once: {sent:?}");
    println!(
        "{kills} kills: {before} of {} ticks ran, {} were sent",
        ran[before - 1] - ran[0] + 1,
        sent.len()
    );
}

#[test]
fn a_stop_waits_for_the_tick_and_a_failure_is_logged() {
    let site = Site::new();
    let script = "kill $PPID; sleep 0.3; echo $ALTHING_SCHEDULE; echo no paper >&2; exit 3";
    let output = feed(&mut site.command(&format!("cron report {EVERY_SECOND}"), script), b"");
    assert_eq!((code(&output), &output.stdout[..]), (Some(143), &b"report\n"[..]), "{output:?}");
    assert!(stderr(&output).contains("a tick has failed"), "{output:?}");
    assert_eq!(
        site.json("cron list")["schedules"][0]["outcome"],
        "failed: exit status: 3: no paper"
    );
    assert!(stderr(&site.feed("cron delete reprot", "")).contains("`report`?"));
    site.prints("cron delete report");
    assert_eq!(site.prints("cron list"), "");
}

#[test]
fn the_coming_ticks_are_printed_and_mistakes_are_named() {
    let site = Site::new();
    let next = site.json("cron 0\t9\t1\t1\t* --zone Asia/Shanghai --next 2");
    let ticks: Vec<_> =
        next["ticks"].as_array().into_iter().flatten().flat_map(Value::as_str).collect();
    assert!(
        ticks.len() == 2 && ticks.iter().all(|it| it.ends_with("-01-01T09:00:00+08:00")),
        "{next}"
    );
    for (line, part) in [
        ("cron a @daily --zone Berlin --next 1", "Europe/Berlin"),
        ("cron a 0\t0\t30\t2\t* --next 1", "never ticks"),
        ("cron a/b @daily -- true", "invalid schedule name"),
        ("cron a @daily -- ./missing", "no such program"),
        ("cron a @daily", "--send"),
    ] {
        let output = site.feed(line, "");
        assert!(code(&output) != Some(0) && stderr(&output).contains(part), "{line}: {output:?}");
    }
}

#[test]
fn a_lost_record_is_logged_with_the_ticks_that_it_costs() {
    let site = Site::new();
    let script = "echo $ALTHING_TICK";
    let process = Background::of(site.command("cron a */4\t*\t*\t*\t*\t* --missed all", script));
    process.line();
    wait_until("the tick has ended", || site.json("cron show a")["outcome"] == "done");
    site.prints("cron delete a");
    process.wait_for_error("the engine has lost its data");

    // The process waits for the lock, so another one could have run the tick.
    let holder = Background::of(site.command("lock althing/schedules/a", "echo held; sleep 600"));
    holder.line();
    std::thread::sleep(Duration::from_secs(4));
    site.prints("cron delete a");
    holder.signal(Signal::TERM);
    process.wait_for_error("ticks that may not have run are skipped");
}
