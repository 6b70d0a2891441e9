//! `althing run`, `work` and `jobs` as a user runs them. The conformance suite covers the engines.

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::{self, Background, Cluster, Site, code, wait_until};

#[test]
fn results_come_in_order_and_a_second_run_repeats_nothing() {
    let site = Site::new();
    let script = "sleep 0.0$((4 - {#})); echo {#} {/.} {//}; echo {} >> ran";
    let run = |input: &str| site.run_script("run parts -j 3 --joblog log", script, input);
    let (input, expected) =
        ("a/b c.png\r\n\r\n$(x).tar.gz\n/d\n", "1 b c a\n2 $(x).tar .\n3 d /\n");
    assert_eq!(run(input).stdout, expected.as_bytes());
    let again = run(&format!("{input}more\n"));
    assert_eq!((code(&again), again.stdout), (Some(0), format!("{expected}4 more .\n").into()));
    assert!(String::from_utf8_lossy(&again.stderr).contains("exists (3 done, 0 failed"));
    assert_eq!(site.file("ran").lines().count(), 4);
    let log = site.file("log");
    let columns: Vec<Vec<_>> = log.lines().map(|line| line.split('\t').collect()).collect();
    assert_eq!(
        (columns.len(), columns[0][6], columns[1][5], columns[1][6]),
        (5, "Exitval", "8", "0")
    );

    for refused in [run("other\n"), site.feed("run parts -- echo", input)] {
        assert!(
            code(&refused) == Some(2)
                && String::from_utf8_lossy(&refused.stderr).contains("--replace")
        );
    }
    assert_eq!(
        site.feed("run parts --replace -0 --batch 2 -- echo -{}", "a\nb\0c\0d").stdout,
        b"-a\nb -c\n-d\n"
    );
    assert_eq!(
        site.feed("run columns --colsep , --sticky {1} -- echo {2}{1}", "a, b\nc,d").stdout,
        b"ba\ndc\n"
    );
    assert_eq!(site.prints("run listed --after columns -- echo ::: x y"), "x\ny\n");
}

#[test]
fn an_input_arrives_as_data_or_nothing_runs() {
    let site = Site::new();
    let run = |options: &str, command: &[&str], input: &str| {
        let mut run = site.command(&format!("run j --replace {options}--"), "");
        support::feed(run.args(command), input.as_bytes())
    };
    let hostile = "it's $(touch ran)";
    let wrapped =
        run("", &["env", "-i", "/bin/bash", "-ceuo", "pipefail", "echo data/{}"], hostile);
    assert_eq!(wrapped.stdout, format!("data/{hostile}\n").as_bytes(), "{wrapped:?}");
    assert_eq!(run("--batch 2 ", &["echo out/{}.tmp"], "a\nb").stdout, b"out/a.tmp out/b.tmp\n");
    for (options, command) in [
        ("", &["touch ran;"][..]),
        ("--batch 2 ", &["touch ran > {}"]),
        ("", &["touch ran; bash -c 'echo {}'"]),
        ("", &["bash", "-c", "touch ran; echo $(({}))", ":::", "1", hostile]),
    ] {
        let refused = run(options, command, &format!("1\n{hostile}"));
        assert_eq!((code(&refused), site.path("ran").exists()), (Some(2), false), "{refused:?}");
    }

    // An input that arrives after the first task fails its own.
    let late = "echo 1; until test -e first; do sleep 0.1; done; echo 'a[$(touch ran)]'";
    let mut producer = std::process::Command::new("sh");
    producer.args(["-c", late]).current_dir(site.path("")).stdout(std::process::Stdio::piped());
    let mut producer = producer.spawn().expect("sh starts");
    let mut run = site.command("run late -- bash -c", "");
    run.arg("touch first; echo $(({}))").stdin(producer.stdout.take().expect("a pipe"));
    let output = run.output().expect("it starts");
    assert!(producer.wait().expect("it is a child").success());
    assert_eq!((code(&output), &output.stdout[..]), (Some(1), &b"1\n"[..]), "{output:?}");
    assert!(site.prints("jobs failed late").contains("no number") && !site.path("ran").exists());
}

#[test]
fn a_run_fails_if_it_cannot_print_a_result_for_each_input() {
    let site = Site::new();
    site.prints("run purged --detach -- echo ::: a b");
    let queue = site.prints("queue list");
    site.prints(&format!("queue purge {}", queue.split('\t').next().expect("a queue")));
    site.feed("run expired --keep 1ms -- echo ::: a", "");
    // The worker for a further input deletes the expired result.
    site.feed("run expired --keep 1ms -- echo ::: a b", "");
    for (line, cause) in [
        ("run purged -- echo ::: a b", "no result for 2 of its 2 inputs"),
        ("jobs results purged --follow", "no result for 2 of its 2 inputs"),
        ("run expired --keep 1ms -- echo ::: a b", "results have expired"),
    ] {
        let output = site.feed(line, "");
        let has_cause = String::from_utf8_lossy(&output.stderr).contains(cause);
        assert!(code(&output) == Some(1) && has_cause, "{line}: {output:?}");
    }
}

#[test]
fn failed_tasks_are_listed_and_retried_and_a_halt_stops_the_rest() {
    let site = Site::new();
    let script = "test -e fixed || test {} != 2 || { echo broken >&2; exit 7; }; echo {}";
    let halted =
        site.run_script("run count -j 1 --machine m --halt soon,fail=1", script, "1\n2\n3\n4\n");
    assert_eq!((code(&halted), &halted.stdout[..]), (Some(1), &b"1\n"[..]), "{halted:?}");
    assert_eq!(code(&site.run_script("run count", script, "other")), Some(2));
    assert_eq!(site.prints("jobs"), "count\thalted\t1\t1\t0\t2\t0\n");
    assert_eq!(site.prints("jobs retry count --dry-run"), "2\t2\tm\t1\texit status: 7: broken\n");
    assert_eq!(code(&site.feed("run next --after count -- echo ::: x", "")), Some(1));

    site.run_script("run fix", "touch fixed; echo {}", "x");
    assert_eq!(site.json("jobs retry count"), json!({ "retried": 1 }));
    site.prints("work --only count --wait 100ms");
    assert_eq!(site.prints("jobs results count --follow"), "1\n2\n3\n4\n");
    site.prints("jobs delete count");
    assert_eq!(code(&site.feed("jobs results count", "")), Some(3));

    assert_eq!(site.prints("run zeros -- head -c {} /dev/zero ::: 700000").len(), 700_000);
    assert_eq!(site.run_script("run daemon", "sleep 5 & echo {}", "x").stdout, b"x\n");
    let large = site.feed("run large -o json -- head -c {} /dev/zero ::: 800000", "");
    let result: Value = serde_json::from_slice(&large.stdout).expect("JSON");
    assert!(
        result["stdout"] == "" && result["failure"].to_string().contains("700 KiB"),
        "{result}"
    );
}

#[test]
fn a_worker_runs_only_what_it_allows_and_stops_its_commands() {
    let site = Site::new();
    site.prints("run allowed --detach -- touch ::: made");
    site.run_script("run script --detach", "touch {}", "forbidden");
    site.prints("run chosen --detach -- {} forbidden ::: touch");
    let worker = site.feed("work --allow touch --wait 100ms", "");
    assert_eq!(String::from_utf8_lossy(&worker.stderr).matches("skipping the job").count(), 2);
    assert!(site.path("made").exists() && !site.path("forbidden").exists());

    // systemd signals the commands together with the worker.
    site.run_script(
        "run stopped --detach",
        "(sleep 0.05; kill $PPID) >&- 2>&- & kill $$ # {}",
        "x",
    );
    assert_eq!(code(&site.feed("work --only stopped", "")), Some(143));
    assert_eq!(site.prints("jobs failed stopped"), "");

    site.run_script(
        "run long --detach --lease 1h",
        "echo $ALTHING_ATTEMPT $$ >> {}; exec sleep 60",
        "started",
    );
    for (round, ends) in [(1, None), (2, Some("jobs cancel long"))] {
        let worker = Background::of(site.command("work --only long", ""));
        wait_until("the task starts", || site.file("started").lines().count() == round);
        let started = site.file("started");
        let (attempt, process) =
            started.lines().last().and_then(|it| it.split_once(' ')).expect("two words");
        assert_eq!(attempt, "1", "a task that is handed back keeps its attempt");
        match ends {
            Some(line) => drop(site.prints(line)),
            None => worker.signal(Signal::TERM),
        }
        support::wait_until_exited(process);
        wait_until("the task is not held", || {
            site.prints("jobs").lines().all(|it| it.split('\t').nth(4) == Some("0"))
        });
    }
}

#[test]
fn an_engine_without_jobs_is_refused_with_one_that_has_them() {
    let cluster = Cluster::start(1, &[]);
    let output = support::run(&cluster.endpoints(), &["run", "j", "--", "echo", ":::", "a"], b"");
    assert_eq!(code(&output), Some(2));
    assert!(support::stderr(&output).contains("--engine sqlite:jobs.db"), "{output:?}");
}
