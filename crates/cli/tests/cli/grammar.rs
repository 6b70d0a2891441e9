//! What all nouns share: `list` and `show`, `--dry-run`, `--quiet` and `--verbose`.

use crate::support::{Background, Cluster, Site, code, stderr, wait_until};

const PROGRAM: &str = env!("CARGO_BIN_EXE_althing");

#[test]
fn show_prints_one_item_or_exits_with_3() {
    let site = Site::new();
    let inside = |line| site.prints(&format!("lock list -- {PROGRAM} {line}"));
    assert!(inside("lock list").starts_with("lock\tlist\tholds"));
    assert!(inside("lock show list").starts_with("lock\tlist\tholds"));
    assert_eq!(site.prints(&format!("run listing -- {PROGRAM} lock ::: list")), "");
    assert_eq!(site.json("job show listing")["done"], 1);
    site.prints("queue send mail hello");
    site.prints("queue policy mail --attempts 2");
    assert_eq!(site.json("queue show mail")["policy"], "--attempts 2");
    assert_eq!(site.prints("queue list -o table").lines().count(), 2);
    for noun in ["lock", "job", "queue", "cron", "engine"] {
        assert_eq!(code(&site.feed(&format!("{noun} show absent"), "")), Some(3), "{noun}");
    }
}

#[test]
fn a_dry_run_counts_and_changes_nothing() {
    let site = Site::new();
    let cluster = Cluster::start(1, &[]);
    let on_cluster = |line: &str| format!("--endpoints {} {line}", cluster.endpoints());
    for line in [
        "queue send mail a",
        "queue send mail b --delay 1h",
        "run later --detach -- true ::: a b c",
        "server lease grant 1h --id 7",
        "kv put key value --lease 7",
    ] {
        site.prints(&on_cluster(line));
    }
    for _ in 0..2 {
        for (line, count) in [
            ("queue purge mail", 2),
            ("queue purge mail --dead", 0),
            ("queue purge absent --if-exists", 0),
            ("queue delete mail", 2),
            ("job cancel later", 3),
            ("job delete later", 3),
            ("server lease delete 7", 1),
            ("kv delete key", 1),
        ] {
            let plan = site.json(&on_cluster(&format!("{line} --dry-run")));
            assert_eq!(plan["would_delete"], count, "{line}");
        }
    }
    let logged = stderr(&site.feed(&on_cluster("kv delete key --dry-run"), ""));
    assert!(logged.starts_with("key\nwould delete 1 key\n"), "{logged}");
    site.prints(&on_cluster("server compact --keep 0 --dry-run"));
    assert_eq!(site.prints(&on_cluster("kv get key --revision 1 --count-only")), "0\n");
}

#[test]
fn quiet_and_verbose_change_only_standard_error() {
    let site = Site::new();
    site.prints("queue create mail");
    for line in ["queue purge mail", "queue pause mail", "run a --replace -- echo $A ::: a"] {
        let with = |flag: &str| site.feed(&line.replacen(' ', &format!(" {flag} "), 1), "");
        let normal = site.feed(line, "");
        assert!(normal.status.success() && !normal.stderr.is_empty(), "{line}: {normal:?}");
        for quiet in [with("--quiet"), site.feed(&format!("-q {line}"), "")] {
            assert_eq!((&quiet.stdout, &*stderr(&quiet)), (&normal.stdout, ""), "{line}");
        }
        assert_eq!(stderr(&with("-v")).matches("store: sqlite:").count(), 1, "{line}");
    }
    assert!(stderr(&site.feed("-q run a -- echo $A ::: a", "")).contains("nothing ran"));
    assert!(stderr(&site.feed("-q job show absent", "")).starts_with("error: "));
}

#[test]
fn a_program_without_dashes_is_told_where_it_belongs() {
    for line in ["lock a echo", "elect a b echo", "cron a @daily echo"] {
        let output = Site::new().feed(line, "");
        assert!(code(&output) == Some(2) && stderr(&output).contains("follows `--`"), "{output:?}");
    }
}

#[test]
fn a_semaphore_admits_as_many_holders_as_it_has_permits() {
    let site = Site::new();
    let hold = "althing lock exports --permits 2 --no-wait -- ";
    let exit_of = |holders| site.enter(&(hold.repeat(holders) + "true")).0;
    assert_eq!([exit_of(2), exit_of(3), exit_of(2)], [Some(0), Some(10), Some(0)]);
    assert_eq!(code(&site.feed("lock exports --permits 0 -- true", "")), Some(2));
}

#[test]
fn a_semaphore_shows_who_waits_and_warns_of_another_number() {
    let site = Site::new();
    let hold = || Background::of(site.shell("exec althing lock s --permits 1"));
    let states = || {
        let (_, shown, _) = site.enter("althing lock show s | cut -f3");
        shown
    };
    let _holder = hold();
    wait_until("one holds", || states() == "holds\n");
    let _waiter = hold();
    wait_until("the other waits", || states() == "holds\nwaits\n");

    for (outer, inner, warns) in [
        ("--permits 2", "--permits 2", false),
        ("--permits 2", "--permits 3", true),
        ("--permits 2", "", true),
        ("", "--permits 2", true),
    ] {
        let line = format!("althing lock t {outer} -- althing lock t {inner} -- true");
        let (exit, _, messages) = site.enter(&line);
        assert_eq!((exit, messages.contains("another --permits")), (Some(0), warns), "{line}");
    }
}

#[test]
fn a_word_of_another_tool_leads_to_the_command_that_it_means() {
    for (line, meant) in [
        ("kv set a b", "kv put"),
        ("-o table queue push mail a", "queue send"),
        ("queue get mail", "queue receive"),
        ("schedule", "cron"),
        ("job logs demo", "job results"),
        ("job run", "run"),
        ("work list", "worker list"),
        ("server start", "server serve"),
        ("server member rm n1", "server member delete"),
        ("member list", "server member"),
        ("jobs results demo", "job"),
        ("queue dead mail", "queue failed"),
        ("server member lead n1", "server member move-leader"),
        ("cron --list", "cron list"),
        ("cron report --delete", "cron delete NAME"),
        ("lock release a", "lock show NAME"),
        ("cron add a @daily -- true", "cron NAME EXPRESSION -- COMMAND"),
        ("elect list", "lock list --kind election"),
    ] {
        let output = Site::new().feed(line, "");
        let has_hint = stderr(&output).contains(&format!("did you mean `althing {meant}`?"));
        assert!(code(&output) == Some(2) && has_hint, "{line}: {output:?}");
    }
}

#[test]
fn a_verb_that_is_taken_as_a_name_gets_a_warning() {
    for line in ["share delete absent", "elect show scheduler -- true", "lock rm -- true"] {
        let output = Site::new().feed(line, "");
        assert!(stderr(&output).contains("is taken as a name here"), "{line}: {output:?}");
    }
}
