//! How commands take keys and names.

use crate::Shell;
use crate::support::Cluster;

#[test]
fn keys_are_listed_with_or_without_a_prefix() {
    let cluster = Cluster::start(1, &[]);
    let shell = Shell::of(&cluster);
    shell.prints(&["kv", "put", "a/1", "v"]);
    shell.prints(&["kv", "put", "b/1", "v"]);
    assert_eq!(shell.prints(&["kv", "list"]), "a/1\nb/1\n");
    assert_eq!(shell.prints(&["kv", "list", "b"]), "b/1\n");
}
