//! The files and blocks of `althing run`, on one machine.

use rustix::process::Signal;

use crate::support::{Background, Site, code, feed, stderr, wait_until};

#[track_caller]
fn assert_fails(site: &Site, line: &str, script: &str, input: &str, cause: &str) {
    let output = site.run_script(line, script, input);
    assert!(code(&output) == Some(1) && stderr(&output).contains(cause), "{line}: {output:?}");
}

#[test]
fn a_task_gets_only_its_files_and_returns_only_what_was_named() {
    let site = Site::new();
    site.bash(
        "mkdir -p d/sub out; echo 1 >d/sub/a; echo 2 >other; echo 3 >out/old; ln -s sub/a d/link",
    );
    let script = "find . -type f | sort; touch stray; mkdir out; cp -r {} out; rm -r {}";
    let absolute = site.path("d").canonicalize().expect("it exists");
    let output =
        site.run_script("run j --trc out --discard-rest", script, &absolute.to_string_lossy());
    assert_eq!(output.stdout, b"./d/link\n./d/sub/a\n", "{output:?}");
    let found = site.bash("find . -type f ! -name 'engine*' | sort | xargs");
    assert_eq!(found, "./d/sub/a ./other ./out/d/link ./out/d/sub/a ./out/old\n");
    site.prints("run back --trc {} -- touch {}/new ::: d");
    site.bash("test -L d/link; rm d/new; rm -r out");
    site.run_script("run j --trc out --discard-rest", script, &absolute.to_string_lossy());
    assert_eq!(site.file("out/d/link"), "1\n");
}

#[test]
fn a_task_that_fails_or_lacks_a_file_returns_nothing() {
    let site = Site::new();
    site.bash("echo old >a; touch b");
    for (options, script, input, cause) in [
        ("--trc {}", "echo new >{}; false", "a", "exit status: 1"),
        ("--trc {} --return z", "echo new >{}", "a", "cannot return \"z\""),
        ("--trc a", "echo new >a # {}", "absent", "cannot transfer \"absent\""),
        ("--trc {}", "rm {}; mkdir {}", "a", "another kind of file"),
        ("--trc same", "cp {} same", "a\nb", "returns \"same\" too"),
    ] {
        assert_fails(
            &site,
            &format!("run j --replace --discard-rest {options}"),
            script,
            input,
            cause,
        );
        assert_eq!(site.bash("cat a; find . -name '.althing*'"), "old\n", "{options}");
    }
}

#[test]
fn what_a_task_has_made_and_not_returned_is_kept_and_named() {
    let site = Site::new();
    site.bash("echo 1 | tee in tool");
    let script = "cp {} {}.out; echo 2 >{}.index; mkdir deep; echo 3 | tee deep/log ../above";
    let run = |options: &str| {
        site.bash("rm -rf tmp");
        let line = format!("run j --replace --quiet --tmpdir tmp --basefile tool {options}");
        let output = site.run_script(&line, script, "in");
        (output, site.bash("find tmp -type f -printf '%f\\n' | sort | xargs"))
    };

    let (output, left) = run("--trc {}.out");
    assert_eq!((code(&output), &*left), (Some(0), "above in.index log\n"));
    let said = stderr(&output);
    let named = said.lines().nth(1).and_then(|line| line.split_once(':')).expect(&said).1;
    assert!(said.contains("3 files") && std::path::Path::new(named).is_file(), "{said}");
    let folder = site.json("job results j")["kept"].as_str().expect("a folder").to_owned();
    assert_eq!(site.file(&format!("{folder}/deep/log")), "3\n");

    let (output, left) = run("--trc {}.out --discard-rest");
    assert_eq!((stderr(&output), &*left), (String::new(), "\n"));

    let (output, left) = run("--trc absent --return-rest rest");
    assert_eq!((code(&output), &*left), (Some(1), "\n"));
    assert_eq!(site.bash("cd rest/1; cat in.out in.index deep/log __/above"), "1\n2\n3\n3\n");
    run("--trc {}.out --return-rest rest");
    assert_eq!(site.bash("ls rest/*/in.index | wc -l").trim(), "2");
}

#[test]
fn a_pattern_returns_what_the_task_has_made() {
    let site = Site::new();
    site.bash("mkdir in; touch in/a 'in/*' in/a.old");
    let line = "run j --basefile in/a.old --trc {}.* --return out/*-{#}";
    let script = "touch {}.x {}.y in/other.x; mkdir out/d-{#}; touch out/d-{#}/f";
    let expected = "in/* in/*.x in/*.y in/a in/a.old in/a.x in/a.y out/d-1/f out/d-2/f\n";
    // The second list has the returned files too.
    for inputs in ["in/*\nin/a", "in/*\nin/*.x\nin/a\nin/a.y"] {
        let output = site.run_script(&format!("{line} --discard-rest"), script, inputs);
        assert_eq!(code(&output), Some(0), "{output:?}");
        assert_eq!(site.bash("find in out -type f | LC_ALL=C sort | xargs"), expected);
    }

    assert_fails(&site, "run none --trc *.png", ": {}", "in/a", "\"*.png\": the task has made no");
}

#[test]
fn a_returned_file_comes_from_the_attempt_whose_result_is_stored() {
    let site = Site::new();
    let here = site.path("");
    let script = format!(
        "echo $ALTHING_TOKEN | tee {{}}; touch {0}/began; until [ -e {0}/go ]; do sleep 0.1; done",
        here.display()
    );
    let run = || {
        let mut run = site.command("run j --lease 2s --return {} --cleanup --", "");
        run.args([&script, ":::", "token"]);
        run
    };
    let mut late = Background::of(run());
    wait_until("the task runs", || site.path("began").exists());
    // The lock keeps the run from being suspended in a transaction.
    let database = rusqlite::Connection::open(site.path("engine.db")).expect("it is a database");
    database.execute_batch("BEGIN IMMEDIATE").expect("the run only renews its leases");
    late.signal(Signal::STOP);
    drop(database);
    site.bash("touch go");
    let counted = feed(&mut run(), b"");
    late.signal(Signal::CONT);
    late.ended();
    assert_eq!((code(&counted), site.file("token").into_bytes()), (Some(0), counted.stdout));
}

#[test]
fn blocks_have_whole_records_and_the_header() {
    let site = Site::new();
    let table = format!("id,text\r\n1,\"a\nb\"\r\n2,{}\r\n3,c", "x".repeat(100_000));
    std::fs::write(site.path("table"), &table).expect("the folder is writable");
    for mode in ["--pipe", "--pipepart"] {
        let line = format!("run j --replace {mode} -a table --csv --header : --block 5");
        let output = site.run_script(&line, "tr -s x; echo '|'", "");
        let expected = "id,text\r\n1,\"a\nb\"\r\n|\nid,text\r\n2,x\r\n|\nid,text\r\n3,c|\n";
        assert_eq!(output.stdout, expected.as_bytes(), "{output:?}");
        assert!(stderr(&output).contains("larger than --block"));
    }
    // These commands leave most of their input unread.
    assert_eq!(site.prints("run parts --pipepart -j2 --block -1 -- head -c1 :::: table"), "i3");
    assert_eq!(site.prints("run parts --pipepart -j1 --block -1 -- head -c1 :::: table"), "i3");
}

#[test]
fn compressed_data_is_cut_only_on_request() {
    let site = Site::new();
    site.bash("seq 9999 | gzip >log.gz");
    let run = |options: &str, script: &str| {
        site.run_script(&format!("run j --replace -a log.gz {options}"), script, "")
    };

    let refused = run("--pipepart --block 4k", "touch ran");
    assert_eq!((code(&refused), site.path("ran").exists()), (Some(2), false));
    assert!(stderr(&refused).contains("compressed with gzip"), "{refused:?}");
    let whole = run("--pipepart", "gzip -d | tail -n 1");
    assert!(whole.stdout == b"9999\n" && stderr(&whole).contains("compressed"), "{whole:?}");

    for (options, has_warning) in [("--pipe", true), ("--pipepart --recend=", false)] {
        let copied = run(&format!("{options} --block 4k --reduce gunzip|tail"), "cat");
        assert!(copied.stdout.ends_with(b"\n9999\n"), "{copied:?}");
        assert_eq!(stderr(&copied).contains("compressed with gzip"), has_warning);
    }
}

#[test]
fn a_stream_continues_only_with_the_same_data_and_is_reduced_only_when_whole() {
    let site = Site::new();
    let line = "run j --pipe -N1 --resume-failed --reduce sort";
    let script = "[ {#} != 2 -o -e mended ] && tee -a ran";
    let first = site.run_script(line, script, "c\nb\na\n");
    assert_eq!((code(&first), &*first.stdout), (Some(1), &b""[..]));
    site.bash("touch mended");
    assert_eq!(code(&site.run_script(line, script, "c\nb\nA\n")), Some(2));
    assert_eq!(site.run_script(line, script, "c\nb\na\nd\n").stdout, b"a\nb\nc\nd\n");
    assert_eq!(site.file("ran").lines().count(), 4);
}

#[test]
fn a_pipeline_of_reduce_fails_with_any_command_but_not_with_sigpipe() {
    let site = Site::new();
    for (script, expected) in [
        ("yes | head -1", Some("y\n")),
        ("yes | head -1 && echo after $#", Some("y\nafter 0\n")),
        ("(/usr/bin/yes | head -1 && echo after); echo end", Some("y\nafter\nend\n")),
        ("set -e; yes | head -1; echo after", Some("y\nafter\n")),
        ("yes | head -1 || echo failed", Some("y\n")),
        ("if yes | grep -q y; then echo found; else echo none; fi", Some("found\n")),
        ("grep none | cat || true", Some("")),
        ("true && while echo y; do :; done | head -1", Some("y\n")),
        ("true | cat && while echo y; do :; done | head -1", Some("y\n")),
        ("while echo y; do :; done | head -1 && echo after", Some("y\nafter\n")),
        ("if while printf y; do :; done | head -c1; then echo es; fi", Some("yes\n")),
        ("printf -v word %s y; echo $word", Some("y\n")),
        ("echo y >/dev/full", None),
        ("command yes | head -1 && echo after", None),
        ("false | cat", None),
        ("gunzip | yes | head -1", None),
    ] {
        let line = format!("althing run j --replace --reduce '{script}' -- echo ::: a");
        let (code, printed, errors) = site.enter(&line);
        assert_eq!((code == Some(0)).then_some(&*printed), expected, "{script}: {errors}");
        assert_eq!(errors.contains("--reduce has failed"), expected.is_none(), "{script}");
        assert!(!errors.contains("Broken pipe"), "{script}: {errors}");
    }
}

#[test]
fn a_file_may_grow_while_it_is_split_but_not_change() {
    let site = Site::new();
    site.bash("seq 3 >log");
    let line = "run j --replace -j1 --pipepart -a log --block 2";
    assert_eq!(site.run_script(line, "cat; echo 9 >>log", "").stdout, b"1\n2\n3\n");
    assert_fails(&site, line, "cat; seq 50 99 >log", "", "has changed");
}

#[test]
fn common_files_are_real_files_and_no_task_sees_the_changes_of_another() {
    let site = Site::new();
    site.bash("mkdir ref; echo 1 >ref/small; head -c 5000000 /dev/zero >ref/large");
    let line = "run j -j1 -N0 --cleanup --discard-rest --basefile ref";
    let script = "find ref -type f | sort; cat ref/small; echo 2 >ref/small";
    let expected = "ref/large\nref/small\n1\n".repeat(2);
    assert_eq!(site.run_script(line, script, "a\nb").stdout, expected.as_bytes());
    site.bash("echo 33 >ref/small");
    assert_eq!(code(&site.run_script(line, script, "a\nb\nc")), Some(2));
    assert_fails(&site, &format!("{line} --replace"), "echo >>ref/large", "a", "all tasks share");
}

#[test]
fn common_files_keep_their_modes_and_times_also_if_one_path_is_within_another() {
    let site = Site::new();
    site.bash("mkdir -p ref/sub ref/empty; echo 1 | tee ref/a ref/sub/b; ln -s a ref/link");
    site.bash("chmod 640 ref/a; chmod 711 ref/sub/b; touch -d '2001-02-03 04:05:06.7' ref/a");
    let script = "find -L ref -type f -printf '%p %m %T@\\n' | sort; ls -A . ref";

    for paths in ["ref", "ref/sub/b --basefile ref", "ref --basefile ref/a"] {
        let output = site.run_script(
            &format!("run j --replace -N0 --cleanup --basefile {paths}"),
            script,
            "a",
        );
        let expected = site.bash(&format!("({script}) | grep -v ^engine"));
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{output:?}");
    }
}

#[test]
fn a_result_from_a_file_that_has_changed_stays_only_on_request() {
    let site = Site::new();
    site.bash("mkdir a b c; echo 1 | tee a/in b/in c/in");
    let line = "run j --trc {}/out";
    let run = |line: &str| site.run_script(line, "cat {}/in | tee {}/out", "a\nb");
    assert_eq!([run(line), run(line)].each_ref().map(code), [Some(0); 2]);
    site.bash("echo 22 >b/in");
    let kept = run(&format!("{line} --resume"));
    assert!(stderr(&kept).contains("1 results of `j` are from an older"), "{kept:?}");
    assert_eq!([kept.stdout, run(line).stdout], [&b"1\n1\n"[..], b"1\n22\n"]);
    for _ in 0..2 {
        site.prints("run into -j1 --transferfile c --trc c/{} -- touch c/{} ::: x y");
    }
}

#[test]
fn a_change_to_a_file_that_went_and_returned_is_noticed() {
    for (flags, input) in
        [("--trc {}", "a/in"), ("--trc {}", "a"), ("--trc {//}", "a/in"), ("--trc {}/in", "a")]
    {
        let site = Site::new();
        site.bash("mkdir a; echo 1 | tee a/in a/old");
        let script = ": {}; echo 2 | tee -a a/in a/new; rm -f a/old";
        let run =
            || code(&site.run_script(&format!("run j --discard-rest {flags}"), script, input));
        assert_eq!([run(), run()], [Some(0); 2], "{flags} {input}");
        assert_eq!(site.file("a/in"), "1\n2\n");
        site.bash("echo 3 >a/in");
        assert_eq!([run(), run()], [Some(0); 2], "{flags} {input}");
        assert_eq!(site.file("a/in"), "3\n2\n", "{flags} {input}");
    }
}

#[test]
fn a_returned_file_overwrites_no_edit_that_was_made_during_its_task() {
    let site = Site::new();
    site.bash("echo 1 >a");
    let script = format!("echo 2 >>{{}}; echo mine >>{}", site.path("a").display());
    assert_fails(&site, "run j --trc {}", &script, "a", "was changed here");
    assert_eq!(site.file("a"), "1\nmine\n");
}

#[test]
fn an_absolute_path_in_a_flag_is_refused_with_its_relative_spelling() {
    let site = Site::new();
    site.bash("mkdir ref");
    let here = site.path("").canonicalize().expect("it exists");
    for (flag, relative) in [("--basefile", "ref"), ("--return", "ref/{}.tar")] {
        let path = here.join(relative).display().to_string();
        let output = site.run_script(&format!("run j {flag} {path}"), &format!("ls {path}"), "a");
        assert_eq!(code(&output), Some(2));
        assert!(stderr(&output).contains(&format!("write {relative:?}")), "{output:?}");
    }
}

#[test]
fn a_folder_returns_without_its_links_to_nothing() {
    let site = Site::new();
    let line = "run j --replace --cleanup --discard-rest --return {}";
    let output = site.run_script(line, "mkdir {}; ln -s absent {}/link; touch {}/file", "d");
    assert!(stderr(&output).contains("does not return: \"d/link\""), "{output:?}");
    assert_eq!(site.bash("ls d"), "file\n");
    assert_fails(&site, line, "ln -s absent {}", "link", "cannot return");
}
