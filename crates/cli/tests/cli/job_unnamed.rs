//! `althing run` without a name.

use crate::support::{Background, Cluster, Site, feed, wait_until};

#[test]
fn a_job_that_has_succeeded_or_whose_reader_has_left_is_forgotten() {
    let site = Site::new();
    for line in ["althing run 'echo {} >>ran' ::: a", "echo b | althing run -- 'echo {} >>ran'"] {
        for _ in 0..2 {
            assert_eq!(site.enter(line), (Some(0), String::new(), String::new()));
        }
    }
    assert_eq!(site.file("ran"), "a\na\nb\nb\n");
    assert_eq!(site.enter("althing run seq ::: 999999 999999 | head -n 1").1, "1\n");
    assert_eq!(site.enter("althing run ./absent ::: a").0, Some(1));
    assert_eq!(site.prints("job list"), "");
}

#[test]
fn the_same_line_runs_only_the_failed_tasks_and_those_of_edited_files() {
    let site = Site::new();
    site.bash("echo 1 >a; touch b");
    let line = "althing run --quiet 'echo {} >>ran; grep . {}' ::: a b";
    assert_eq!(site.enter(line).0, Some(1));

    let (code, output, said) = site.enter(line);
    assert!(code == Some(1) && output == "1\n" && said.contains("continues its earlier"), "{said}");
    assert_eq!(site.bash("sort ran | xargs"), "a b b\n");

    site.bash("echo 2 | tee a b");
    let (code, output, _) = site.enter(line);
    assert_eq!((code, &*output), (Some(0), "2\n2\n"));
    assert_eq!(site.prints("job list"), "");
}

#[test]
fn the_results_of_an_older_script_stay_only_on_request() {
    for (command, edited, option, printed) in [
        ("sh -e tool", "its script", "--resume", "old a"),
        ("./tool", "its script", "--replace", "new a"),
        ("tool", "its script", "--replace", "new a"),
        ("'sh ~/tool {}'", "its script", "--resume", "old a"),
        ("'sh -s {} <$HOME/tool'", "files such as", "--resume", "old a"),
        (r#"'sh "the tool" {}'"#, "files such as", "--resume", "old a"),
        ("'sh -s {} <tool'", "files such as \"tool\"", "--resume", "old a"),
    ] {
        let site = Site::new();
        site.bash("echo 'echo old $1; test $1 != b' >tool; chmod +x tool; ln -s tool 'the tool'");
        let run = |option| {
            site.enter(&format!("HOME=$PWD PATH=$PATH:$PWD althing run {option} {command} ::: a b"))
        };
        assert_eq!(run("").0, Some(1));

        site.bash("echo 'echo new $1' >tool");
        let (code, _, said) = run("");
        let cause = format!("older version of {edited}");
        assert!(code == Some(2) && said.contains(&cause), "{said}");
        assert_eq!(run(option).1, format!("{printed}\nnew b\n"));
    }
}

#[test]
fn the_file_of_awk_is_a_script() {
    for command in ["awk -f tool", "awk -F , -v a=1 -ftool", r#"'awk -f "tool" {}'"#] {
        let site = Site::new();
        site.bash("echo 'BEGIN { exit ARGV[1] }' >tool");
        let line = format!("althing run {command} ::: 0 1");
        assert_eq!(site.enter(&line).0, Some(1));

        site.bash("echo 'BEGIN {}' >tool");
        let (code, _, said) = site.enter(&line);
        assert!(code == Some(2) && said.contains("older version of its script"), "{said}");
    }
}

#[test]
fn any_other_edited_file_of_a_halted_job_gets_a_warning() {
    let site = Site::new();
    site.bash("echo 1 >a; echo s/1/old/ >tool");
    let line = "althing run -j1 --halt now,fail=1 sed -Ef tool ::: a b c";
    assert_eq!(site.enter(line).0, Some(1));
    assert!(!site.enter(line).2.contains("has changed"));

    site.bash("echo 1 | tee b >c; echo s/1/new/ >tool");
    let (_, _, said) = site.enter(line);
    assert!(said.contains("warning: tool has changed since"), "{said}");
}

#[test]
fn a_new_file_or_an_emptied_log_is_no_edit() {
    let site = Site::new();
    site.bash("touch ran");
    let line = "althing run 'echo {} >> ran; [ {} = a -o -e mended ]' ::: a b";
    assert_eq!(site.enter(line).0, Some(1));

    site.bash(": >ran; touch mended");
    assert_eq!((site.enter(line).0, &*site.file("ran")), (Some(0), "b\n"));
}

#[test]
fn other_blocks_are_another_job() {
    for mode in ["--pipe", "--pipepart"] {
        let site = Site::new();
        site.bash("printf 'id\\n1\\n2\\n' >a; printf 'id\\n3\\n4\\n' >b");
        let script = "[ {#} = 1 -o -e go ] || { sleep 1; touch waits; sleep 999; }; tail -n 1";
        let line = |file| format!("althing run -j1 {mode} -a {file} --header : -N1 '{script}'");
        site.interrupt(&line("a"));
        site.bash("touch go");

        assert_eq!(site.enter(&line("b")), (Some(0), "3\n4\n".to_owned(), String::new()));
        let (_, printed, said) = site.enter(&line("a"));
        assert!(printed == "1\n2\n" && said.contains("continues its earlier run"), "{said}");
    }
}

#[test]
fn other_inputs_are_another_job_and_leave_the_interrupted_one_alone() {
    let site = Site::new();
    let run =
        "althing run -j1 '[ {} != b -o -e go ] || { touch waits; sleep 999; }; echo {} >>ran'";
    site.interrupt(&format!("{run} ::: a b c"));
    site.bash("touch go");

    for inputs in ["x", "a c", "a b c"] {
        assert_eq!(site.enter(&format!("{run} ::: {inputs}")).0, Some(0));
    }
    assert_eq!(site.bash("xargs <ran"), "a x a c b c\n");
}

#[test]
fn two_runs_of_one_line_at_the_same_time_share_nothing() {
    let site = Site::new();
    let line = "althing run 'echo {} >>ran; until [ -e go ]; do sleep 0.1; done; echo {}' ::: a";
    let runs = [1, 2].map(|count| {
        let run = Background::of(site.shell(line));
        wait_until("its task runs", || site.file("ran").lines().count() == count);
        run
    });

    site.bash("touch go");
    for mut run in runs {
        assert_eq!((&*run.line(), run.ended().0), ("a", Some(0)));
    }
}

#[test]
fn a_failure_does_not_keep_other_blocks_or_batches_from_running() {
    let site = Site::new();
    for options in ["--pipe -N2 grep 1", "-j1 -X 'echo {} | grep 1'"] {
        assert_eq!(site.enter(&format!("seq 2 5 | althing run {options}")).0, Some(1));
        let (code, output, said) =
            site.enter(&format!("(echo 1; seq 2 5) | althing run {options}"));
        assert!(code != Some(2) && output.starts_with('1'), "{said}");
    }
}

#[test]
fn a_failed_reduction_keeps_the_results() {
    let site = Site::new();
    let run = |script| {
        site.enter(&format!("althing run --reduce {script} 'echo {{}} | tee -a ran' ::: a"))
    };
    assert_eq!(run("false").0, Some(1));
    assert_eq!((&*run("cat").1, &*site.file("ran")), ("a\n", "a\n"));
}

#[test]
fn a_name_without_its_dashes_is_no_program() {
    let (code, _, said) = Site::new().enter("althing run lines wc -l ::: a");
    assert!(code == Some(2) && said.contains("`althing run lines OPTIONS -- COMMAND`"), "{said}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs linux")]
fn files_after_a_lone_program_are_executed_only_with_consent_or_a_warning() {
    let site = Site::new();
    site.bash("printf '#!/bin/sh\\necho >>ran' >tool; chmod +x tool");
    let line = "echo ./tool | althing run cksum --replace";
    let typed = |answer: &str| {
        let output =
            feed(&mut site.shell(&format!("script -qec '{line}' /dev/null")), answer.as_bytes());
        assert!(String::from_utf8_lossy(&output.stdout).contains("[y/N]"), "{output:?}");
        (output.status.code(), site.file("ran").len())
    };
    assert_eq!([typed("\n"), typed("y\n")], [(Some(2), 0), (Some(0), 1)]);

    for line in [line, "althing run cksum --replace -k -- {} ::: ./tool"] {
        let (code, _, said) = site.enter(&format!("setsid -w sh -c '{line}'"));
        assert!(code == Some(0) && said.contains("write `althing run -- cksum`"), "{said}");
    }
    let (code, _, said) = site.enter("echo 'echo a' | althing run cksum --replace --quiet");
    assert_eq!((code, &*said), (Some(0), ""));
}

#[test]
fn deaths_of_the_submitter_fail_no_task_on_an_engine_that_others_can_join() {
    let site = Site::new();
    let cluster = Cluster::start(1, &[]);
    let line = format!(
        "exec althing run --endpoints {} --lease 2s -- \
         'echo >>ran; [ $(wc -l <ran) -gt 3 ] || {{ kill -9 $(cat pid); sleep 99; }}; \
         echo {{}}' ::: a",
        cluster.endpoints()
    );

    let runs = [(); 4].map(|()| site.enter(&format!("unset ALTHING_ENGINE; echo $$ >pid; {line}")));
    let [.., (code, printed, said)] = &runs;
    assert_eq!((*code, &**printed), (Some(0), "a\n"), "{said}");
    assert_eq!(site.file("ran").lines().count(), 4);
}
