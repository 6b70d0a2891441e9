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
        assert_eq!((code, &*output), (Some(0), "in/a\nin/b\nin/c\nin/d\n"), "{line}: {said}");
        assert!(said.contains("such as in/a.gz, in/b.gz; --add-new"), "{said}");
        if !name.is_empty() {
            assert!(site.enter(&line).2.contains("left out 4 further inputs"));
        }
        assert_eq!(site.file("ran"), output);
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
