//! `althing run`, `work` and `jobs` as a user runs them. The conformance suite covers the engines.

use std::io::{Read as _, Write as _};
use std::process::Stdio;

use althing_testbed::clean_command;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::{
    self, Background, Site, System, code, on_althing_and_etcd, stderr, wait_until,
};

on_althing_and_etcd!(large_output_arrives_whole_up_to_the_limit_of_the_engine);

#[test]
fn a_run_prints_no_result_of_inputs_that_another_run_adds() {
    let site = Site::new();
    let task = "'touch started; until [ -e go ]; do sleep 0.1; done; echo {}'";
    let mut first =
        Background::of(site.shell(&format!("althing run j --reduce 'paste -s' -- {task} ::: a")));
    wait_until("its task runs", || site.path("started").exists());
    assert_eq!(site.enter(&format!("althing run j --detach -- {task} ::: a b")).0, Some(0));

    site.bash("touch go");
    assert_eq!((&*first.line(), first.ended().0), ("a", Some(0)));
}

#[test]
fn results_come_in_order_and_a_second_run_repeats_nothing() {
    let site = Site::new();
    let script = "sleep 0.0$((4 - {#})); echo {#} {/.} {//}; echo {} >> ran";
    let run = |input: &str| site.run_script("run parts -j 3 --joblog +log", script, input);
    let input = "a/b c.png\r\n\r\n$(x).tar.gz\n/d\n";
    let expected = "1 b c a\n2 $(x).tar .\n3 d /\n";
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

    let refused = site.feed("run parts -- echo", input);
    assert!(code(&refused) == Some(2) && stderr(&refused).contains("--replace"));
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
fn a_run_says_whether_it_waits_for_an_earlier_job_or_for_workers() {
    let site = Site::new();
    site.prints("run first --detach -- echo ::: a");
    let second = Background::of(site.command("run second -j 0 --after first -- echo ::: b", ""));
    second
        .wait_for_error("starts when `first` has succeeded (0 done, 0 failed, 0 running, 1 open)");
    site.prints("work --only first --wait 100ms");
    second.wait_for_error("waiting for workers");
}

#[test]
fn a_second_option_replaces_a_setting_but_drops_no_step() {
    let site = Site::new();
    for flag in ["--after", "--reduce", "--slurm --setup", "--sbatch"] {
        let name = flag.trim_start_matches("--slurm ");
        for command in ["job -- echo", "echo"] {
            let refused = site.feed(&format!("run {flag} a {name} b {command} ::: x"), "");
            assert_eq!(code(&refused), Some(2), "{refused:?}");
            assert!(stderr(&refused).contains(&format!("{name} is given more")), "{refused:?}");
        }
    }

    assert_eq!(site.prints("run -I A -I B --reduce cat --reduce cat echo A B ::: x"), "A x\n");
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
    let mut producer = clean_command("sh");
    producer.args(["-c", late]).current_dir(site.path("")).stdout(Stdio::piped());
    let mut producer = producer.spawn().expect("sh starts");
    let mut run = site.command("run late -- bash -c", "");
    run.arg("touch first; echo $(({}))").stdin(producer.stdout.take().expect("a pipe"));
    let output = run.output().expect("it starts");
    assert!(producer.wait().expect("it is a child").success());
    assert_eq!((code(&output), &output.stdout[..]), (Some(1), &b"1\n"[..]), "{output:?}");
    assert!(site.prints("job failed late").contains("no number") && !site.path("ran").exists());
}

#[test]
fn a_run_fails_if_another_has_ended_its_job_before_the_last_input() {
    let site = Site::new();
    let (reader, mut writer) = std::io::pipe().expect("a pipe");
    let mut command = site.command("run slow -- touch", "");
    let first = command.stdin(reader).stderr(Stdio::piped()).spawn().expect("it starts");
    writeln!(writer, "a").expect("room");
    wait_until("the first input has run", || site.path("a").exists());

    site.prints("run slow -- touch ::: a");
    writeln!(writer, "b").expect("room");
    drop(writer);

    let first = first.wait_with_output().expect("it is a child");
    assert_eq!(code(&first), Some(10), "{first:?}");
    assert!(stderr(&first).contains("another client is submitting"), "{first:?}");
}

#[test]
fn a_run_fails_if_it_cannot_print_a_result_for_each_input() {
    let site = Site::new();
    site.prints("run purged --detach -- echo ::: a b");
    let queue = site.prints("queue list");
    site.prints(&format!("queue purge {} --force", queue.split('\t').next().expect("a queue")));
    site.feed("run expired --retention 1ms -- echo ::: a", "");
    // The worker for a further input deletes the expired result.
    site.feed("run expired --retention 1ms -- echo ::: a b", "");
    for (line, cause) in [
        ("run purged -- echo ::: a b", "no result for 2 of its 2 inputs"),
        ("job results purged --follow", "no result for 2 of its 2 inputs"),
        ("run expired --retention 1ms -- echo ::: a b", "results have expired"),
    ] {
        let output = site.feed(line, "");
        let has_cause = String::from_utf8_lossy(&output.stderr).contains(cause);
        assert!(code(&output) == Some(1) && has_cause, "{line}: {output:?}");
    }
}

#[test]
fn a_reader_fails_if_its_job_is_replaced() {
    let site = Site::new();
    for line in [
        "run old --replace -- seq ::: 300000 300001",
        "job results old --follow",
        "job results old",
    ] {
        site.prints("run old --replace -- seq ::: 300000 300001");
        let mut reader = site.command(line, "");
        let mut reader =
            reader.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
        reader.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("it prints");
        site.prints("run old --replace -- echo ::: a b");
        let output = reader.wait_with_output().expect("it is a child");
        assert!(
            code(&output) == Some(3) && stderr(&output).contains("replaced"),
            "{line}: {}",
            stderr(&output)
        );
    }
}

#[test]
fn a_run_fails_if_a_retry_or_another_task_has_replaced_a_result() {
    let site = Site::new();
    let mut command = site.command("run late -j 2 --", "");
    let script = "[ {} = 1 ] || until [ -e go ]; do sleep 0.05; done; test -e fixed";
    command.args([script, ":::", "1", "2"]);
    let mut run = Background::of(command);
    run.wait_for_error("task 1 (1) failed");
    std::fs::write(site.path("fixed"), "").expect("writable");
    site.prints("job retry late");
    std::fs::write(site.path("go"), "").expect("writable");
    let (exit, message) = run.ended();
    assert!(exit == Some(1) && message.contains("was retried"), "{message}");

    let twice = site.feed("run twice --results out/{/.} -- echo ::: a/x.txt b/x.txt", "");
    assert!(code(&twice) == Some(1) && site.file("out/x") == "a/x.txt\n", "{twice:?}");
}

#[test]
fn a_command_that_waits_for_the_terminal_fails() {
    let output = Site::new().run_script("run prompt", "kill -TTIN $$ # {}", "x");
    assert!(code(&output) == Some(1) && stderr(&output).contains("terminal"), "{output:?}");
}

#[test]
fn failed_tasks_are_listed_and_retried_and_a_halt_stops_the_rest() {
    let site = Site::new();
    let script = "test -e fixed || test {} != 2 || { echo broken >&2; exit 7; }; echo {}";
    let halted =
        site.run_script("run count -j 1 --machine m --halt soon,fail=1", script, "1\n2\n3\n4\n");
    assert_eq!((code(&halted), &halted.stdout[..]), (Some(1), &b"1\n"[..]), "{halted:?}");
    assert_eq!(code(&site.run_script("run count", script, "other")), Some(2));
    assert_eq!(site.prints("job"), "count\thalted\t1\t1\t0\t2\t0\n");
    assert_eq!(site.prints("job retry count --dry-run"), "2\t2\tm\t1\texit status: 7: broken\n");
    assert_eq!(code(&site.feed("run next --after count -- echo ::: x", "")), Some(1));
    let last = site.feed("run last --after next -- echo ::: x", "");
    assert!(code(&last) == Some(1) && stderr(&last).contains("job `count`"), "{last:?}");

    site.run_script("run fix", "touch fixed; echo {}", "x");
    assert_eq!(site.json("job retry count"), json!({ "retried": 1 }));
    site.prints("work --only count --wait 100ms");
    assert_eq!(site.prints("job results count --follow"), "1\n2\n3\n4\n");
    site.prints("job delete count");
    assert_eq!(code(&site.feed("job results count", "")), Some(3));

    assert_eq!(site.run_script("run daemon", "sleep 5 & echo {}", "x").stdout, b"x\n");
}

#[test]
fn a_worker_runs_only_what_it_allows_and_stops_its_commands() {
    let site = Site::new();
    site.prints("run allowed --detach -- touch ::: made");
    site.run_script("run script --detach", "touch {}", "forbidden");
    site.prints("run chosen --detach -- {} forbidden ::: touch");
    site.prints("run preloaded --detach --env LD_PRELOAD=x.so -- touch ::: forbidden");
    let worker = site.feed("work --allow touch --wait 100ms", "");
    assert_eq!(String::from_utf8_lossy(&worker.stderr).matches("skipping the job").count(), 3);
    assert!(site.path("made").exists() && !site.path("forbidden").exists());

    // systemd signals the commands together with the worker.
    site.run_script(
        "run stopped --detach",
        "trap '' TERM; (sleep 0.05; kill $PPID) >&- 2>&- & trap - TERM; kill $$ # {}",
        "x",
    );
    assert_eq!(code(&site.feed("work --only stopped", "")), Some(143));
    assert_eq!(site.prints("job failed stopped"), "");
    let trapping = "trap 'exit 0' TERM; sleep 1; kill $PPID $$ # {}";
    site.run_script("run trapped --detach", trapping, "x");
    assert_eq!(code(&site.feed("work --only trapped", "")), Some(143));
    assert!(site.prints("job").contains("trapped\trunning\t0\t0\t0\t1"));

    site.run_script(
        "run long --detach --lease 1h",
        "echo $ALTHING_ATTEMPT $$ >> {}; exec sleep 60",
        "started",
    );
    for (round, ends) in [(1, None), (2, Some("job cancel long"))] {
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
            site.prints("job").lines().all(|it| it.split('\t').nth(4) == Some("0"))
        });
    }
}

#[test]
fn jobs_need_no_setup_and_a_repeated_run_says_that_nothing_ran() {
    let site = Site::new();
    let run = |line: &str| {
        let mut command = site.command(line, "");
        command.env_remove("ALTHING_ENGINE").env_remove("XDG_STATE_HOME");
        support::feed(command.env("HOME", site.path("my 100% home?")), b"")
    };
    let first = run("run first --bar -- echo ::: a");
    assert_eq!(first.stdout, b"a\n", "{first:?}");
    for part in ["to add machines", "first: 1 task in", "`althing job results first`"] {
        assert!(stderr(&first).contains(part), "{first:?}");
    }
    assert!(site.path("my 100% home?/.local/state/althing/jobs.db").exists());
    assert_eq!(run("job results first --tag").stdout, b"a\ta\n");
    let again = run("run first -- echo ::: a");
    let last_line = stderr(&again).lines().last().unwrap_or_default().to_owned();
    assert!(again.stdout == b"a\n" && last_line.starts_with("warning: nothing ran"), "{again:?}");
    for line in ["run first --resume -- echo ::: a", "run first -- echo ::: a b"] {
        assert!(!stderr(&run(line)).contains("nothing ran"), "{line}");
    }
}

#[test]
fn a_job_without_any_input_says_so() {
    for options in ["--quiet", "--detach", "--pipe"] {
        let output = Site::new().feed(&format!("run backup {options} -- true"), "");
        assert_eq!(code(&output), Some(0));
        assert!(stderr(&output).contains("there is no input"), "{options}: {output:?}");
    }
}

fn large_output_arrives_whole_up_to_the_limit_of_the_engine(system: System) {
    let site = Site::new();
    let numbers: String = (1..=400_000).map(|it| format!("{it}é\n")).collect();
    let both = site.run_script("run both", "seq -f %.0fé {} | tee /dev/stderr", "400000");
    assert!(both.stdout == numbers.as_bytes() && both.stderr == numbers.as_bytes());
    assert!(site.json("job results both")["stdout"] == numbers);
    let binary =
        site.run_script("run binary -o json", r"head -c {} /dev/zero; printf '\377'", "3000000");
    let binary: Value = serde_json::from_slice(&binary.stdout).expect("JSON");
    assert!(binary["stdout"]["b64"] == "A".repeat(4_000_000) + "/w==");

    let mut no_room = site.command("run room -- seq ::: 400000", "");
    let no_room = stderr(&support::feed(no_room.env("TMPDIR", "absent"), b""));
    assert!(no_room.contains("leaves the job `room`: cannot keep the output"), "{no_room}");

    let run = |name, script| system.run(&["run", name, "--", script, ":::", "x"]);
    assert_eq!(run("fits", "head -c 8388608 /dev/zero # {}").stdout.len(), 8 << 20);
    let endless = run("endless", "yes # {}");
    assert!(
        endless.stdout.is_empty() && stderr(&endless).contains("exceeds 8.0 MiB"),
        "{endless:?}"
    );
    let cut = stderr(&run("cut", "seq 1500000 >&2 # {}"));
    assert!(cut.starts_with("1\n2\n") && cut.ends_with("\n1500000\n"));
    let (before, mark) = cut.split_once("\n[althing: ").expect("the cut is marked");
    let (missing, after) =
        mark.split_once(" bytes of standard error are cut here]\n").expect("a mark");
    assert_eq!(
        before.len() + missing.parse::<usize>().expect("a number") + after.len(),
        10_888_896
    );
}

#[test]
fn a_command_can_clean_up_after_a_time_limit_a_halt_or_a_stop() {
    let site = Site::new();
    // The outer shell dies first, and the trap reports success.
    let script = "bash -c 'trap \"sleep 0.2; echo $1 >> cleaned; exit 0\" TERM; touch $1; \
                  sleep 600 & wait' - {}; :";
    let late = site.run_script("run late --time-limit 2 --timeout 60 --joblog log", script, "late");
    let message = stderr(&late);
    assert!(code(&late) == Some(1) && message.contains("time limit of 2s"), "{late:?}");
    assert!(message.contains("--time-limit ends a command"), "{late:?}");
    assert!(site.file("log").contains("\t-1\t15\t"), "{}", site.file("log"));
    let failing =
        format!("[ {{}} = b ] && until [ -e halt ]; do sleep 0.1; done && exit 1; {script}");
    site.run_script("run halt -j 2 --halt now,fail=1", &failing, "halt\nb");

    let mut command = site.command("run stop --", "");
    command.args([script, ":::", "stop"]);
    let mut run = Background::of(command);
    wait_until("the task starts", || site.path("stop").exists());
    run.signal(Signal::INT);
    let (exit, message) = run.ended();
    assert!(exit == Some(130) && message.contains("`althing job cancel stop`"), "{message}");
    assert_eq!(site.file("cleaned"), "late\nhalt\nstop\n");
    assert!(site.prints("job").contains("stop\trunning\t0\t0\t0\t1"));

    let deaf = site.run_script("run deaf --time-limit 1 -o json", "trap '' TERM; sleep {}", "600");
    assert_eq!(serde_json::from_slice::<Value>(&deaf.stdout).expect("JSON")["signal"], 9);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs linux")]
fn a_failing_command_is_tried_again_and_starts_keep_their_distance() {
    let site = Site::new();
    let script = "date +%s%3N >> {}; test $(wc -l < {}) -ge 3 && echo done";
    assert_eq!(code(&site.run_script("run few --retries 2", script, "few")), Some(1));
    let enough = site.run_script("run enough --retries 5", script, "enough");
    assert_eq!((&enough.stdout[..], site.file("enough").lines().count()), (&b"done\n"[..], 3));
    assert_eq!(site.run_script("run few --resume-failed", script, "few").stdout, b"done\n");

    let began = std::time::Instant::now();
    site.prints("run spaced -j 4 --delay 0.3 -- true ::: 1 2 3 4");
    assert!(began.elapsed().as_millis() >= 900);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs linux")]
fn a_worker_that_cannot_run_a_job_says_why_and_fails_no_task() {
    let site = Site::new();
    site.run_script(
        "run setup",
        "mkdir bin gone; printf '#!/bin/sh\\necho $1\\n' > {}; chmod +x {}",
        "bin/align",
    );
    let path = format!("{}:/usr/bin:/bin", site.path("bin").display());
    let submit = |name: &str, command: &[&str]| {
        let mut run = site.command(&format!("run {name} --detach"), "");
        run.env("PATH", &path).env("OUT", "results").args(command).args([":::", "1", "2"]);
        assert_eq!(code(&support::feed(&mut run, b"")), Some(0));
    };
    submit("direct", &["--", "align"]);
    submit("piped", &["--", "align {} | cat"]);
    submit("silent", &["--", "nice align {} 2> /dev/null"]);
    submit("wrapped", &["--", "timeout 60 align {} | cat"]);
    submit("variable", &["--", "echo $OUT/{}"]);
    submit("extended", &["--", "OUT=$OUT:{}; echo $OUT"]);
    submit("computed", &["--", "echo $((1 + OUT)) {}"]);
    submit("assigned", &["--", "OUT={}; echo $OUT $((OUT))"]);
    submit("carried", &["--env", "OUT", "--", "echo $OUT/{} ${PATH:+set}"]);
    let mut moved = site.command("run moved --detach -- true ::: 1", "");
    moved.current_dir(site.path("gone")).env("ALTHING_ENGINE", "sqlite:../engine.db");
    support::feed(&mut moved, b"");
    std::fs::remove_dir(site.path("gone")).expect("it is empty");

    let mut bad = site.command("work --machine bad", "");
    bad.env("LC_ALL", "C");
    let mut bad = Background::of(bad);
    wait_until("the worker has left seven jobs", || {
        site.prints("job workers").matches("\tleft\t").count() == 7
    });
    assert_eq!(site.prints("job results carried --follow"), "results/1 set\nresults/2 set\n");
    assert_eq!(site.prints("job results assigned --follow"), "1 1\n2 2\n");
    assert!(
        stderr(&site.feed("job results moved --follow", "")).contains("bad: there is no folder")
    );
    bad.signal(Signal::TERM);
    let message = bad.ended().1;
    assert_eq!(message.matches("cannot run `align`").count(), 4, "{message}");
    assert!(
        message.contains("--env OUT") && message.contains("gone, so `moved` runs in"),
        "{message}"
    );

    support::feed(site.command("work --wait 100ms", "").env("PATH", &path).env("OUT", "own"), b"");
    for name in ["direct", "piped", "silent", "wrapped"] {
        assert_eq!(site.prints(&format!("job results {name} --follow")), "1\n2\n");
    }
    for (line, cause) in
        [("run typo -- alig ::: 1", "`alig`"), ("run lines -j 1", "no command has found")]
    {
        let alone = site.feed(line, &"alig 1\n".repeat(9));
        let message = stderr(&alone);
        assert!(
            code(&alone) == Some(1) && message.contains("no worker can") && message.contains(cause),
            "{message}"
        );
    }
}

#[test]
fn a_listed_worker_stops_after_its_tasks_when_it_is_drained() {
    let site = Site::new();
    site.run_script("run long --detach", "until [ -e go ]; do sleep 0.05; done; echo {}", "a\nb");
    let mut worker = Background::of(site.command("work -j 1 --machine m", ""));
    let is_listed = |row: &str| site.prints("job workers").contains(row);
    wait_until("the task is listed", || is_listed("\t1\tworking\tlong\t1\t1\t"));
    assert_eq!(code(&site.feed("job drain other", "")), Some(3));
    site.prints("job drain m");
    wait_until("the worker drains", || is_listed("\tdraining\t"));
    std::fs::write(site.path("go"), "").expect("writable");
    assert_eq!(worker.ended().0, Some(0));
    assert_eq!([site.prints("job results long"), site.prints("job workers")], ["a\n", ""]);
    let waiting = Background::of(site.command("run idle -j 0 -- true ::: 1", ""));
    waiting.wait_for_error("waiting for workers");
}

#[test]
fn lines_and_failures_appear_while_an_earlier_task_runs() {
    let site = Site::new();
    let mut command = site.command("run live -j 3 --line-buffer --tag --", "");
    let script = "[ {} = c ] && exit 3; echo start; until [ -e go ]; do sleep 0.05; done; echo end";
    command.args([script, ":::", "a", "b", "c"]);
    let mut run = Background::of(command);
    let mut lines = [run.line(), run.line()];
    lines.sort();
    assert_eq!(lines, ["a\tstart", "b\tstart"]);
    run.wait_for_error("task 3 (c) failed");
    std::fs::write(site.path("go"), "").expect("writable");
    let mut lines = [run.line(), run.line()];
    lines.sort();
    assert_eq!((lines, run.ended().0), (["a\tend", "b\tend"].map(String::from), Some(1)));
}

#[test]
fn an_endless_input_is_continued() {
    let site = Site::new();
    for inputs in [&["first"][..], &["first"], &["first", "second"]] {
        let (reader, mut writer) = std::io::pipe().expect("a pipe");
        writer.write_all((inputs.join("\n") + "\n").as_bytes()).expect("room");
        let mut command = site.command("run inbox -- echo", "");
        let mut run = command.stdin(reader).stdout(Stdio::piped()).spawn().expect("it starts");
        let lines =
            std::io::BufRead::lines(std::io::BufReader::new(run.stdout.take().expect("a pipe")));
        assert!(lines.take(inputs.len()).map(|it| it.expect("text")).eq(inputs.iter().copied()));
        rustix::process::kill_process(rustix::process::Pid::from_child(&run), Signal::TERM)
            .expect("it runs");
        run.wait().expect("it is a child");
    }
}

#[test]
fn a_job_of_the_released_version_keeps_its_shell() {
    let site = Site::new();
    let folder = site.path("").canonicalize().expect("it exists");
    let description = json!({ "command": ["echo $0 {}"], "folder": folder });
    let submit = async {
        let althing =
            althing::Althing::connect(&format!("sqlite:{}", site.path("engine.db").display()))
                .await?;
        let options = althing::jobs::Options::default().description(description);
        let inputs = futures_util::stream::iter([Ok::<_, althing::Error>([["a"]])]);
        althing.jobs::<_, ()>("old").submit_with(&options, inputs).await
    };
    tokio::runtime::Runtime::new().expect("a runtime").block_on(submit).expect("the job is stored");
    assert_eq!(site.run_script("run old", "echo $0 {}", "a\nb").stdout, b"sh a\nsh b\n");
    assert_eq!(site.run_script("run new", "echo $0 {}", "a").stdout, b"bash a\n");
}
