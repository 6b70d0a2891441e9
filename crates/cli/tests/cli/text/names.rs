//! How commands take keys and names.

use crate::support::Cluster;
use crate::text::Shell;

#[test]
fn keys_are_listed_with_or_without_a_prefix() {
    let cluster = Cluster::start(1, &[]);
    let shell = Shell::of(&cluster);
    shell.prints(&["kv", "put", "a/1", "v"]);
    shell.prints(&["kv", "put", "b/1", "v"]);
    assert_eq!(shell.prints(&["kv", "list"]), "a/1\nb/1\n");
    assert_eq!(shell.prints(&["kv", "list", "b"]), "b/1\n");
}

#[test]
fn a_name_can_begin_with_a_dash() {
    let cluster = Cluster::start(1, &[]);
    let shell = Shell::of(&cluster);
    for (line, expected) in [
        ("lock -42 -- printenv ALTHING_LOCK_NAME", "-42\n"),
        ("lock --no-wait -- --ttl -- printenv -- ALTHING_LOCK_NAME", "--ttl\n"),
        ("elect -- -a -b -- printenv ALTHING_ELECTION_NAME ALTHING_ELECTION_VALUE", "-a\n-b\n"),
    ] {
        assert_eq!(shell.prints(&line.split(' ').collect::<Vec<_>>()), expected);
    }
    shell.prints(&["kv", "put", "--", "-k", "v"]);
    assert_eq!(shell.prints(&["kv", "watch", "--rev=1", "--events=1", "--", "-k"]), "PUT\n-k\nv\n");
    shell.reports(&["elect", "--leader", "--", "-a"], 3, "`-a`");
    shell.reports(&["lock", "--", "true"], 2, "<NAME>");
    shell.reports(&["lock", "--no-wiat", "--", "true"], 2, "--no-wiat");
}
