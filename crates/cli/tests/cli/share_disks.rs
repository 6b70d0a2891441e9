//! What a fetch does to the receiver's disk: what it publishes, deletes and opens.

use althing_testbed::{clean_command, need};
use rustix::process::Signal;

use crate::share::{damage, random_file, serving};
use crate::support::{Background, Site, code, stderr};

#[track_caller]
pub(super) fn assert_refused(site: &Site, line: &str, cause: &str) {
    let output = site.feed(line, "");
    assert!(code(&output) == Some(2) && stderr(&output).contains(cause), "{line}: {output:?}");
}

/// Runs a script whose mounts and processes end with it. `$0` is the command.
#[track_caller]
fn run_with_mounts(site: &Site, script: &str) {
    need("namespaces").assert_declared();
    let mut private = clean_command("unshare");
    private.args(["--mount", "--map-root-user", "--pid", "--kill-child", "--mount-proc"]);
    private.args(["timeout", "120", "bash", "-exc", script, env!("CARGO_BIN_EXE_althing")]);
    private.current_dir(site.path("")).env("ALTHING_ENGINE", "sqlite:engine.db");
    let output = private.output().expect("unshare starts");
    assert!(output.status.success(), "{}", stderr(&output));
}

#[test]
fn bytes_that_change_on_the_disk_are_not_published() {
    let site = Site::new();
    let bytes = random_file(&site, "model");
    site.bash("mkdir whole; cp model whole");
    let mut source = serving(&site, "share model model");
    damage(&site, "model");
    let mut stopped = Background::of(site.command("fetch model to", ""));
    source.ended();
    stopped.signal(Signal::TERM);
    stopped.ended();

    // The next fetch has all pieces but the damaged one, and waits for that.
    site.bash("cp model to/.althing-*/content*; cp whole/model model");
    let mut source = serving(&site, "share model model");
    damage(&site, "model");
    let mut fetch = Background::of(site.command("fetch model to", ""));
    source.ended();
    site.bash("echo overwritten | dd conv=notrunc of=$(echo to/.althing-*/content*)");
    let _source = serving(&site, "share model whole/model");
    let (exit, message) = fetch.ended();
    assert!(exit == Some(1) && message.contains("has changed"), "{message}");
    assert!(!site.path("to/model").exists());
    assert_eq!(site.json("fetch model to")["received"], 256 << 10);
    assert!(std::fs::read(site.path("to/model")).is_ok_and(|found| found == bytes));
}

#[test]
fn only_a_copy_of_the_share_or_a_named_path_is_replaced() {
    let site = Site::new();
    site.bash(
        "mkdir -p {1,2,own}/app old linked large; echo 1 > 1/app/a; echo 2 > 2/app/b
        echo mine > own/app/b; cp -r 1/app old; ln -s ../large linked/app",
    );
    let _first = serving(&site, "share app 1/app");
    assert_refused(&site, "fetch app own --replace", "own/app");
    ["to", "linked", "1"].iter().for_each(|folder| _ = site.prints(&format!("fetch app {folder}")));
    let _second = serving(&site, "share app 2/app");
    let _other = serving(&site, "share other 2/app");
    assert_refused(&site, "fetch other to --replace", "no fetch of `other`");
    site.bash("touch to/app/notes; echo newer | tee 1/app/a to/app/a");
    assert_refused(&site, "fetch app to --replace", "to/app/notes");
    assert_refused(&site, "fetch app 1 --replace", "1/app");
    assert_refused(&site, "fetch app own/app --replace --as ..", "no name");
    site.bash("rm to/app/notes");
    for place in ["to", "old", "linked", "own --as app"] {
        site.prints(&format!("fetch app {place} --replace"));
    }
    site.bash("for copy in {to,old,own}/app large; do diff -r 2/app $copy; done");
}

#[test]
fn an_empty_version_wipes_a_copy_only_on_request() {
    let site = Site::new();
    site.bash("mkdir -p data unmounted/data/folder; echo 1 > data/a");
    let _first = serving(&site, "share data data");
    site.prints("fetch data to");
    let _empty = serving(&site, "share data unmounted/data");
    assert_refused(&site, "fetch data to --replace", "is empty");
    assert_refused(&site, "fetch data to --replace --as data", "is empty");
    site.prints("fetch data to --replace --allow-empty");
    assert_eq!(site.bash("ls to/data"), "folder\n");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs linux")]
fn access_never_widens() {
    let site = Site::new();
    let modes_after = |change| {
        site.bash(change);
        let _source = serving(&site, "share conf conf");
        let fetch = "fetch conf to --replace --engine sqlite:engine.db > log";
        let program = env!("CARGO_BIN_EXE_althing");
        site.bash(&format!("umask 2; '{program}' {fetch}; stat --printf '%a ' to/conf to/conf/*"))
    };
    let first = "install -dm 755 conf; install -dm 710 to/conf; cd conf; echo 1 | tee a b c
        chmod 640 a; chmod 444 b; chmod 4777 c";
    assert_eq!(modes_after(first), "710 640 444 775 ");
    assert_eq!(modes_after("chmod 600 conf/a"), "710 600 444 775 ");
    let last = "echo 2 > conf/a; chmod 644 conf/a; chmod 400 to/conf/b";
    assert_eq!(modes_after(last), "710 644 400 775 ");
    assert_eq!(modes_after("chmod 640 to/conf/a; chmod 755 conf/a"), "710 750 400 775 ");
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs acl"]
fn the_groups_and_acls_of_the_receiver_outlast_a_new_version() {
    need("acl").assert_declared();
    let site = Site::new();
    site.bash("mkdir -p web/{inner,plain}; echo 1 | tee web/{a,inner/b,plain/c}");
    let _first = serving(&site, "share web web");
    site.prints("fetch web to");
    // Only root can choose a group of which it is no member.
    site.bash(
        "cd to; chgrp 54321 web/{a,inner} || chgrp $(id -G | grep -o '[0-9]*$') web/{a,inner}
        chmod 440 web/a; setfacl -m u:1238:rw web/plain/c
        chmod 2770 web/inner; setfacl -m u:1234:rx,g::- web
        setfacl -m u:1235:- web/inner/b; setfacl -dm u:1236:- web/inner; setfacl -dm u:1237:r .",
    );
    let list = "cd to; getfacl -n web web/{a,inner,inner/b,plain,plain/c}";
    let before = site.bash(list);
    site.bash("mkdir 2; cp -r web 2; echo 2 | tee 2/web/{inner,plain}/new");
    let _second = serving(&site, "share web 2/web");
    site.prints("fetch web to --replace");
    assert_eq!(site.bash(list), before);
    // A new file gets what it would get if it were copied into its folder.
    for folder in ["to/web/inner", "to/web/plain"] {
        site.bash(&format!("cp 2/web/inner/new {folder}/copied"));
        let access = |name| site.bash(&format!("getfacl -n {folder}/{name} | tail +2"));
        assert_eq!(access("new"), access("copied"));
    }
}

/// As on NFS, each mount has its own locks, and cannot exchange two folders.
const MACHINES: &str = "mkdir disk a b c
    for machine in a b c; do bindfs -o attr_timeout=0,entry_timeout=0 disk $machine; done";

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs bindfs, namespaces"]
fn machines_fetch_into_one_folder_of_a_network_disk() {
    need("bindfs").assert_declared();
    let site = Site::new();
    let rounds = r#"mkdir app disk/app
        for version in 1 2 3; do
            rm -f app/* ready; head -c 2M /dev/urandom > app/$version
            "$0" share app app -o json > ready & until [ -s ready ]; do sleep .1; done
            printf '%s\n' a b c | xargs -P 3 -n 1 "$0" fetch --replace app
            diff -r app disk/app
        done"#;
    run_with_mounts(&site, &format!("{MACHINES}\n{rounds}"));
    assert_eq!(site.bash("ls -A -I '.*.receipt' disk"), "app\n");
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs bindfs, namespaces"]
fn workers_with_one_home_folder_keep_their_copies_apart() {
    need("bindfs").assert_declared();
    let site = Site::new();
    let jobs = r#"mkdir app; echo 1 > app/file
        run() { XDG_CACHE_HOME=$PWD/$1 "$0" run $1 --send app -- cat ::: file; }
        copies() { find disk -name file | wc -l; }
        run a; run b; [ $(copies) = 2 ]
        touch -d '8 days ago' disk/althing/sent/*/alive; run c; [ $(copies) = 1 ]"#;
    run_with_mounts(&site, &format!("{MACHINES}\n{jobs}"));
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs namespaces"]
fn a_folder_of_an_image_is_replaced() {
    let site = Site::new();
    let script = r#"mkdir app layers; echo 2 > app/new; "$0" job list; "$0" share app app &
        mount -t tmpfs none layers; mkdir -p layers/{image/{empty,full}/app,upper,work} root
        echo 1 > layers/image/full/app/old
        mount -t overlay none root \
            -o userxattr,lowerdir=layers/image,upperdir=layers/upper,workdir=layers/work
        "$0" fetch app root/empty; "$0" fetch app root/full --replace --as app
        diff -r app root/empty/app; diff -r app root/full/app
        for version in 3 4; do
            echo $version > app/new
            XDG_CACHE_HOME=$PWD/root "$0" run $version --send app -- grep $version ::: new
        done"#;
    run_with_mounts(&site, script);
}
