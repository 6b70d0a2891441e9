//! Which machine runs a task: by its resources, and by its failures.

use crate::support::{Background, Site, code, stderr, wait_until};

/// Starts a worker for each name, which its commands find in `MACHINE`.
fn workers(site: &Site, names: &[&str], options: &str) -> Vec<Background> {
    site.prints("job list");
    let start = |name| {
        let mut work = site.command(&format!("work --machine {name} {options}"), "");
        work.env("MACHINE", name).env("CUDA_VISIBLE_DEVICES", "3,5");
        Background::of(work)
    };
    let workers = names.iter().map(start).collect();
    wait_until("all are listed", || site.prints("job workers").lines().count() == names.len());
    workers
}

#[test]
fn the_workers_of_a_machine_never_give_a_gpu_to_two_tasks() {
    let site = Site::new();
    let name = format!("gpus-{}", std::process::id());
    let _workers = workers(&site, &[&name, &name], "--machine-cores 16");
    let script =
        "g=$CUDA_VISIBLE_DEVICES; mkdir $g && sleep 0.5 && rmdir $g && echo $g $OMP_NUM_THREADS";
    let output = site.run_script(
        "run j -j0 -N0 --gpus 1 --cores 2 --reduce sort|uniq",
        script,
        &"x\n".repeat(10),
    );
    assert_eq!(output.stdout, b"3 2\n5 2\n", "{output:?}");
    let line = "run k -j0 -N0 --gpus 1 --env CUDA_VISIBLE_DEVICES=7,8";
    assert_eq!(site.run_script(line, script, "x").stdout, b"7 1\n");
}

#[test]
fn a_task_that_exceeds_the_allocation_says_so_and_stays_open() {
    let site = Site::new();
    for need in ["--cores 2", "--gpus 1", "--memory 101M"] {
        let mut run = site.command(&format!("run j {need} -- echo ::: a"), "");
        run.envs([
            ("SLURM_JOB_ID", "1"),
            ("SLURM_CPUS_PER_TASK", "1"),
            ("SLURM_MEM_PER_NODE", "100"),
        ]);
        let output = run.env_remove("CUDA_VISIBLE_DEVICES").output().expect("the command starts");
        assert!(code(&output) == Some(1) && stderr(&output).contains("does not fit"), "{output:?}");
    }
    assert_eq!(site.prints("run j --memory 1M -- echo ::: a"), "a\n");
}

#[test]
fn each_attempt_goes_to_another_machine() {
    let site = Site::new();
    let _workers = workers(&site, &["a", "b", "c"], "-j1");
    let output = site.run_script("run j -j0 --attempts 3", "echo $MACHINE >>{}; false", "ran");
    assert_eq!((code(&output), &*site.bash("sort ran")), (Some(1), "a\nb\nc\n"));
}

#[test]
fn a_machine_is_paused_only_while_it_alone_fails() {
    let site = Site::new();
    let _workers = workers(&site, &["sound", "broken"], "-j1");
    let script = "[ $MACHINE = sound ] && until [ -e go ] || [ {#} -lt 12 ]; do sleep 0.1; done";
    let mut run = site.command("run one -j0 --", "");
    run.args([script, ":::"]).args(["x"; 40]);
    let mut run = Background::of(run);
    run.wait_for_error("broken: paused");
    site.bash("touch go");
    run.ended();
    assert!(site.json("job show one")["failed"].as_u64() < Some(8));
    let all = site.run_script("run all -j0", "false {}", &"x\n".repeat(40));
    assert!(stderr(&all).contains("40 failed") && !stderr(&all).contains("paused"), "{all:?}");
}

#[test]
fn a_worker_for_one_job_succeeds_only_when_that_has_stopped() {
    let site = Site::new();
    let work = || site.feed("work --only j --until-done", "");
    assert_eq!(code(&work()), Some(3));

    site.prints("run j --detach -- ./tool ::: a b");
    let lacking = work();
    assert!(code(&lacking) == Some(1) && stderr(&lacking).contains("2 open"), "{lacking:?}");

    site.bash("printf '#!/bin/sh\\necho $1' >tool; chmod +x tool");
    assert_eq!([work(), work()].each_ref().map(code), [Some(0); 2]);
    assert_eq!(site.prints("job results j"), "a\nb\n");
}

#[test]
fn an_idle_worker_exits_while_another_finishes_the_job() {
    let site = Site::new();
    let _run = Background::of(site.command("run j -- sleep ::: 999", ""));
    wait_until("the task runs", || site.json("job list")["jobs"][0]["running"] == 1);
    site.prints("work --idle 1s");
}
