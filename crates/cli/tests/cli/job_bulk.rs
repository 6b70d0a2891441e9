//! Large output of `althing run`, and the disk of its store.

use althing_testbed::SmallDisk;

use crate::support::Site;

/// Eight blocks that print 10 MB each.
const FILTER: &str = "--quiet --pipe -N1 -- 'read n; yes $n | head -c 10000000'";
const FILTERED: &str = "for n in {1..8}; do yes $n | head -c 10000000; done | cksum";

/// A site whose default store is on a disk of 24 MiB.
struct Cramped {
    site: Site,
    disk: SmallDisk,
}

impl Cramped {
    fn new() -> Self {
        Self { site: Site::new(), disk: SmallDisk::mount(24).expect("root mounts it") }
    }

    fn enter(&self, line: &str) -> (Option<i32>, String, String) {
        let state = self.disk.path().display();
        self.site.enter(&format!(
            "set -o pipefail; unset ALTHING_ENGINE; export XDG_STATE_HOME={state}; {line}"
        ))
    }

    fn store_bytes(&self) -> u64 {
        self.disk.path().join("althing/jobs.db").metadata().expect("it exists").len()
    }
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs root"]
fn a_filter_passes_more_than_the_disk_of_its_store_holds() {
    let cramped = Cramped::new();
    let expected = cramped.site.bash(FILTERED);
    let unnamed = cramped.enter(&format!("seq 8 | althing run {FILTER} | cksum"));
    assert_eq!(unnamed, (Some(0), expected.clone(), String::new()));

    let named = format!("seq 8 | althing run j {FILTER} | cksum");
    let (code, printed, said) = cramped.enter(&named);
    assert!(code == Some(0) && printed == expected && said.contains("has not kept"), "{said}");
    for (line, expected_code) in [("althing job results j", 1), (&named, 2)] {
        let (code, _, said) = cramped.enter(line);
        assert!(code == Some(expected_code) && said.contains("too large to keep"), "{said}");
    }
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs root"]
fn the_blocks_that_wait_leave_room_for_output() {
    let disk = SmallDisk::mount(32).expect("root mounts it");
    let run = format!("TMPDIR={} althing run -j2 --pipe --block 2M cat", disk.path().display());
    let (_, printed, said) = Site::new().enter(&format!("yes | head -c 90000000 | {run} | wc -c"));
    assert_eq!(printed.trim(), "90000000", "{said}");
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs time"]
fn a_filter_continues_with_the_output_that_it_has_kept_or_else_starts_over() {
    for (bytes, runs_of_first) in [(1_000_000, 1), (40_000_000, 2)] {
        let site = Site::new();
        site.bash("seq 3 >in");
        let script = format!(
            "read n; echo $n >>ran; [ $n != 3 -o -e go ] || {{ until althing job list | \
             grep -qw 2; do sleep 0.1; done; touch waits; sleep 99; }}; yes $n | head -c {bytes}"
        );
        let line = format!("althing run -j1 --pipe -N1 -- '{script}' <in >out");
        site.interrupt(&line);

        site.bash("touch go");
        assert_eq!(site.enter(&line).0, Some(0));
        site.bash(&format!("for n in 1 2 3; do yes $n | head -c {bytes}; done | cmp - out"));
        assert_eq!(site.file("ran").matches('1').count(), runs_of_first);
    }
}

/// A filter of four blocks whose third waits until the others have ended, and whose output goes to
/// the end of `out`.
struct Appending {
    site: Site,
    line: String,
    bytes: u64,
}

impl Appending {
    fn interrupted(name: &str, bytes: u64) -> Self {
        let site = Site::new();
        site.bash("seq 4 >in; echo title >out");
        let wait = format!(
            "until althing job list | grep -qw 3 && [ $(wc -c <out) -ge {} ]; do sleep 0.1; done; \
             touch waits; sleep 99",
            2 * bytes + 6
        );
        let script = format!(
            "read n; echo $n >>ran; [ $n != 3 -o -e go ] || {{ {wait}; }}; \
             yes {{#}} | head -c {bytes}"
        );
        let line = format!("althing run {name} -j2 --pipe -N1 -- '{script}' <in >>out");

        site.interrupt(&line);
        site.bash("touch go; rm ran");
        Self { site, line, bytes }
    }

    /// Repeats the line, and returns the blocks that have run since the interruption.
    fn finish(&self) -> String {
        let (code, _, said) = self.site.enter(&self.line);
        assert_eq!(code, Some(0), "{said}");

        let blocks = format!("for n in 1 2 3 4; do yes $n | head -c {}; done", self.bytes);
        self.site.bash(&format!("{{ echo title; {blocks}; }} | cmp - out"));
        self.site.bash("sort -u ran | xargs").trim().to_owned()
    }
}

#[test]
fn a_filter_goes_on_at_the_end_of_its_file() {
    // The engine has the small output of the fourth block, and lacks the large one.
    for (name, bytes, blocks) in [("", 10_000, "3"), ("j", 10_000, "3"), ("", 24_000_000, "3 4")] {
        assert_eq!(Appending::interrupted(name, bytes).finish(), blocks);
    }
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs time"]
fn a_filter_completes_a_block_that_a_crash_has_torn() {
    for (size, blocks) in [("-5", "2 3 4"), ("100", "1 2 3 4")] {
        let filter = Appending::interrupted("", 24_000_000);
        filter.site.bash(&format!("truncate -s {size} out"));
        assert_eq!(filter.finish(), blocks);
    }
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs time"]
fn a_filter_appends_nothing_to_other_output_or_for_other_data() {
    let filter = Appending::interrupted("", 24_000_000);
    for (change, complaint) in [
        ("printf '1\\n5\\n3\\n4\\n' >in", "results of other data"),
        ("seq 1 >in", "results of other data"),
        ("seq 4 >in; echo note >>out", "`truncate -s 48000006 FILE`"),
    ] {
        let size = filter.site.bash(&format!("{change}; wc -c <out"));
        let (code, _, said) = filter.site.enter(&filter.line);
        assert!(code == Some(2) && said.contains(complaint), "{said}");
        assert_eq!(filter.site.bash("wc -c <out"), size);
    }

    filter.site.bash("truncate -s 48000006 out");
    assert_eq!(filter.finish(), "3 4");
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs time"]
fn output_that_nobody_reads_holds_the_tasks_back() {
    let site = Site::new();
    // The first task ends only when the others have come to a halt.
    let first =
        "until [ $(wc -l <ran) = \"$seen\" ]; do seen=$(wc -l <ran); sleep 3; done; cp ran early";
    let script =
        format!("echo >>ran; [ {{#}} != 1 ] || {{ {first}; }}; head -c 50000000 /dev/zero");
    let (code, printed, said) =
        site.enter(&format!("seq 16 | althing run -j2 --pipe -N1 -- '{script}' | wc -c"));

    assert_eq!((code, printed.trim()), (Some(0), "800000000"), "{said}");
    assert!((1..10).contains(&site.file("early").lines().count()));
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs root"]
fn a_full_store_ends_the_run_and_shrinks_when_its_job_is_deleted() {
    let cramped = Cramped::new();
    let hog = "althing run hog -- 'yes {} | head -c 300000' ::: {1..200} >/dev/null";
    for _ in 0..2 {
        let (code, _, said) = cramped.enter(hog);
        assert!(code == Some(1) && said.contains("full"), "{said}");
    }
    assert!(cramped.store_bytes() > 4 << 20);

    cramped.disk.fill();
    let (code, _, said) = cramped.enter("althing job delete hog");
    assert_eq!(code, Some(0), "{said}");
    assert!(cramped.store_bytes() < 1 << 20);
    assert_eq!(cramped.enter("althing run next -- echo ::: a").1, "a\n");

    for line in ["job list", "job show next", "job delete next", "job list"] {
        cramped.disk.fill();
        let (code, _, said) = cramped.enter(&format!("althing {line}"));
        assert_eq!(code, Some(0), "{line}: {said}");
    }
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs root"]
fn a_command_takes_no_larger_reserve_back_than_it_has_lent() {
    let cramped = Cramped::new();
    let script = "head -c 16M /dev/zero >$XDG_STATE_HOME/other; althing run j -- true ::: a; \
        size() { stat -c %s $XDG_STATE_HOME/althing/jobs.db-reserve; }; \
        before=$(size); althing job list >&2; echo $((before > 0)) $(($(size) - before))";
    assert_eq!(cramped.enter(script).1, "1 0\n");
}

#[test]
fn only_a_file_without_other_tables_is_rebuilt() {
    for (tables, is_rebuilt) in [("", true), ("CREATE TABLE orders (item)", false)] {
        let site = Site::new();
        let database = rusqlite::Connection::open(site.path("engine.db")).expect("it opens");
        database.execute_batch(tables).expect("the statement is valid");
        drop(database);

        let run = site.enter("althing run j -- 'yes {} | head -c 3000000' ::: a | wc -c");
        assert_eq!(run.1.trim(), "3000000");
        site.prints("job delete j");
        let database = rusqlite::Connection::open(site.path("engine.db")).expect("it opens");
        let pages = database.pragma_query_value(None, "page_count", |row| row.get::<_, i64>(0));
        assert_eq!(pages.map(|count| count < 256), Ok(is_rebuilt));
    }
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs time"]
fn no_other_line_appends_to_the_output_of_an_interrupted_filter() {
    let filter = Appending::interrupted("", 24_000_000);
    let line = &filter.line;
    for other in [
        line.replace("run ", "run --replace "),
        line.replace("-N1", "-N2"),
        line.replace("run ", "run --tag "),
        format!("{line} 2>>out"),
    ] {
        assert_eq!(filter.site.enter(&other).0, Some(2), "{other}");
    }

    filter.site.bash("truncate -s 48000006 out");
    assert_eq!(filter.finish(), "3 4");
    assert_eq!(filter.site.enter("echo a | althing run --pipe cat >>out").0, Some(0));
}

#[test]
fn a_named_filter_appends_only_the_output_of_new_blocks() {
    let site = Site::new();
    let run = "althing run j --pipe -N2 -- cat";
    site.enter(&format!("seq 4 | {run} >out; seq 8 | {run} >>out; seq 8 | {run} >>out"));
    assert_eq!(site.file("out"), site.bash("seq 8"));
}

#[test]
fn results_that_are_appended_twice_get_a_warning() {
    let site = Site::new();
    let script = "[ {} = a -o -e go ] || { until [ -s out ]; do sleep 0.1; done; touch waits; \
                  sleep 99; }; echo {}";
    let line = format!("althing run --quiet -j1 '{script}' ::: a b >>out");
    site.interrupt(&line);

    let (code, _, said) = site.enter(&format!("touch go; {line}"));
    assert!(code == Some(0) && said.contains("appended again"), "{said}");
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs time"]
fn a_corrected_reduction_of_large_output_runs_no_block_again() {
    let site = Site::new();
    let run = "seq 2 | althing run --pipe -N1 --resume --reduce";
    let command = "'echo >>ran; head -c 40000000 /dev/zero'";
    assert_eq!(site.enter(&format!("{run} false -- {command}")).0, Some(1));
    assert_eq!(site.enter(&format!("{run} 'wc -c' -- {command}")).1.trim(), "80000000");
    assert_eq!(site.file("ran"), "\n\n");
}
