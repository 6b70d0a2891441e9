//! A second `althing run` of a job, which knows each task by its input.

use crate::support::{Background, Site, System, on_althing_and_etcd, wait_until};

on_althing_and_etcd!(the_open_tasks_of_a_cluster_are_known_too);

/// Compresses its input, and waits at `in/c` until the file `go` exists.
const ZIP: &str = "'[ {} != in/c -o -e go ] || { touch waits; exec sleep 999; }; \
                   gzip $KEEP {}; echo {} | tee -a ran'";

#[test]
fn only_new_inputs_run_and_the_results_follow_the_line() {
    for options in ["", "--sticky {}"] {
        let site = Site::new();
        let run = |inputs| {
            let (code, output, said) = site.enter(&format!(
                "althing run j {options} -- 'echo {{}} | tee -a ran' ::: {inputs}"
            ));
            assert_eq!(code, Some(0), "{inputs}: {said}");
            output.replace('\n', " ")
        };

        for inputs in ["b d d", "a b c d d d", "d c a", "d e"] {
            assert_eq!(run(inputs), format!("{inputs} "));
        }
        assert_eq!(site.bash("sort ran | xargs"), "a b c d d d e\n");
    }
}

#[test]
fn a_large_result_waits_for_its_turn() {
    let site = Site::new();
    site.prints("run j -- seq ::: 90000 300000 90001");
    let expected = site.bash("seq 1; seq 90001; seq 300000; seq 90000");
    assert!(site.prints("run j -- seq ::: 1 90001 300000 90000") == expected);
}

#[test]
fn a_line_that_lacks_an_unfinished_input_is_refused() {
    let site = Site::new();
    site.prints("run j --detach -- touch ::: a b c");

    let (code, _, said) = site.enter("althing run j -- touch ::: a c d");
    assert!(code == Some(2) && said.contains("it lacks 1, such as `b`"), "{said}");
    assert!(!site.path("a").exists());

    site.prints("run j --resume -- touch ::: a c d");
    site.bash("ls a b c d");
}

#[test]
fn no_input_moves_to_another_batch() {
    let site = Site::new();
    site.prints("run j -n2 -- echo ::: b c d e");
    assert_eq!(site.prints("run j -n2 -- echo ::: b c x y d e"), "b c\nx y\nd e\n");
    assert_eq!(site.enter("althing run j -n2 -- echo ::: a b c x y d e").0, Some(2));
}

#[test]
fn the_same_pattern_continues_and_never_takes_the_results_for_inputs() {
    for (name, keep) in [("j", "-k"), ("j", ""), ("", "-k"), ("", "")] {
        let site = Site::new();
        site.bash("mkdir in; touch in/{a,b,c,d}");
        let line = format!("althing run {name} -j1 --env KEEP={keep} -- {ZIP} ::: in/*");
        site.interrupt(&line);
        site.bash("touch go");

        let (code, output, said) = site.enter(&line);
        let all = "in/a\nin/b\nin/c\nin/d\n";
        let expected = if name.is_empty() && keep.is_empty() { "in/c\nin/d\n" } else { all };
        assert_eq!((code, &*output), (Some(0), expected), "{line}: {said}");
        assert!(said.contains("such as in/a.gz, in/b.gz; --add-new"), "{said}");
        if !name.is_empty() {
            assert!(site.enter(&line).2.contains("left out 4 further inputs"));
        }
        assert_eq!(site.file("ran"), all);
    }
}

#[test]
fn a_file_that_appears_during_a_pause_runs_on_request_or_at_the_end_of_a_list() {
    for (inputs, further, runs) in [
        ("-- ZIP ::: in/?", "in/z", false),
        ("--add-new -- ZIP ::: in/?", "in/z", true),
        ("-- ZIP < <(ls in/?)", "in/z", true),
        ("-- ZIP < <(ls in/?)", "in/a", false),
    ] {
        let site = Site::new();
        site.bash("mkdir in; touch in/{b,c}");
        let line = format!("althing run j -j1 --env KEEP=-k {}", inputs.replace("ZIP", ZIP));
        site.interrupt(&line);
        site.bash(&format!("touch go {further}"));

        let (code, output, said) = site.enter(&line);
        let seen = (code, output.contains(further), said.contains(further));
        assert_eq!(seen, (Some(0), runs, !runs), "{inputs} {further}: {said}");
    }
}

#[test]
fn a_file_that_arrived_during_a_finished_job_is_appended_unless_it_has_the_name_of_an_input() {
    let site = Site::new();
    site.bash("mkdir in; touch in/a");
    let line = "althing run j -- '[ {} != in/a ] || touch in/a.gz in/b; echo {}' ::: in/*";
    assert_eq!([site.enter(line).1, site.enter(line).1], ["in/a\n", "in/a\nin/b\n"]);
}

#[test]
fn a_removed_input_needs_its_returned_file_no_longer() {
    let site = Site::new();
    site.bash("mkdir in; touch in/{a,b}");
    let line = "althing run j --trc {}.gz -- gzip {} ::: in/*";
    for change in [":", "rm in/a*; touch in/0"] {
        let (code, _, said) = site.enter(&format!("{change}; {line}"));
        assert_eq!(code, Some(0), "{said}");
    }
    assert_eq!(site.bash("ls in | xargs"), "0 0.gz b b.gz\n");
}

#[test]
fn the_same_line_runs_what_is_new_changed_or_missing() {
    let site = Site::new();
    site.bash("mkdir in; for n in 1 2 3 4 5; do echo $n >in/$n; done");
    let ran = site.path("ran").display().to_string();
    let line =
        format!("althing run j --trc {{}}.gz -- 'echo {{}} >>{ran}; cat {{}}; gzip {{}}' ::: in/*");
    for (change, printed, run) in [
        (":", "1 2 3 4 5", "in/1 in/2 in/3 in/4 in/5"),
        ("echo 0 >in/0; echo 22 >in/2; rm in/4.gz", "0 1 22 3 4 5", "in/0 in/2 in/4"),
        (":", "0 1 22 3 4 5", ""),
        ("echo 222 >in/2", "0 1 222 3 4 5", "in/2"),
    ] {
        let (code, output, said) = site.enter(&format!("{change}; : >ran; {line}"));
        assert_eq!((code, output.replace('\n', " ").trim()), (Some(0), printed), "{said}");
        assert_eq!(site.bash("sort ran | xargs").trim(), run);
        assert_eq!(site.bash("zcat in/*.gz | xargs").trim(), printed);
    }
    assert_eq!(site.prints("job results j"), "1\n3\n5\n0\n4\n222\n");
}

#[test]
fn an_edit_of_an_input_runs_its_task_again_unless_the_job_has_made_it() {
    let site = Site::new();
    site.bash("echo 1 | tee a b old; echo 9 >old; touch -d 2020-01-01 old");
    let line = "althing run j -j1 -- 'echo x >>{1}; echo {1} >>{2}' ::: a b ::: log";
    for (change, log) in
        [(":", "a b"), (":", "a b"), ("chmod 600 b", "a b"), ("cp -p old a", "a b a")]
    {
        assert_eq!(site.enter(&format!("{change}; {line}")).0, Some(0));
        assert_eq!(site.bash("xargs <log").trim(), log, "{change}");
    }
}

#[test]
fn an_edit_during_a_pause_counts() {
    let site = Site::new();
    site.bash("echo 1 | tee a b");
    let line =
        "althing run -j1 '[ {} = a -o -e go ] || { touch waits; sleep 999; }; cat {}' ::: a b";
    site.interrupt(line);
    assert_eq!(site.enter(&format!("touch go; echo 22 >a; {line}")).1, "22\n1\n");
}

#[test]
fn a_task_that_depends_on_its_number_does_not_run_under_another() {
    let site = Site::new();
    let line = "althing run j -- cp {} copy-{#} ::: a";
    assert_eq!(site.enter(&format!("touch a; {line}")).0, Some(0));
    let (code, _, said) = site.enter(&format!("echo 1 >a; {line}"));
    assert!(code == Some(2) && said.contains("older version of files such as \"a\""), "{said}");

    let line = "althing run k --trc out-{#} -- cp {} out-{#} ::: a";
    let (code, _, said) = site.enter(&format!("{line}; rm out-1; {line}"));
    assert!(code == Some(1) && said.contains("are gone"), "{said}");
}

#[test]
fn a_task_that_a_worker_holds_is_known() {
    let site = Site::new();
    let script =
        "'echo {} >>ran; until [ -e go ]; do [ {} = a ] && touch go; sleep 0.1; done; echo {}'";
    site.enter(&format!("althing run j --detach -- {script} ::: b c"));
    let _worker = Background::of(site.command("work -j1", ""));
    wait_until("the worker holds a task", || site.path("ran").exists());

    assert_eq!(site.enter(&format!("althing run j -j3 -- {script} ::: a b c")).1, "a\nb\nc\n");
    assert_eq!(site.file("ran").lines().count(), 3);
}

fn the_open_tasks_of_a_cluster_are_known_too(system: System) {
    let prints = |line: &str| system.prints(&Vec::from_iter(line.split(' ')));
    prints("run j --detach -- echo {#} {} ::: b d");
    assert_eq!(prints("run j -- echo {#} {} ::: a b c d"), "3 a\n1 b\n4 c\n2 d\n");
}

#[test]
fn a_named_job_says_that_its_results_are_from_an_older_script() {
    let site = Site::new();
    site.enter("echo 'echo old' >script; althing run j -- sh script ::: a");

    let edited = "echo 'echo newer' >script; althing run j --quiet -- sh script ::: a b";
    let (code, printed, said) = site.enter(edited);
    assert_eq!((code, &*printed), (Some(0), "old\nnewer\n"));
    assert!(said.contains("1 results of `j` are from an older version of its script"), "{said}");
}
