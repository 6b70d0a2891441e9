//! Lists of nodes and keys for `althing ring`.

use crate::text::Shell;

const OWNER: [&str; 4] = ["ring", "owner", "--nodes-file", "file"];

#[test]
fn saved_lists_give_the_plan_of_the_clean_list() {
    let shell = Shell::new();
    let plan = |text: &str, add: &str| {
        shell.save(text).prints(&["ring", "plan", "--nodes-file=file", "--keys=0", "--add", add])
    };
    let clean = plan("a:1=2\nb@h:2\n", "c,d");
    for text in ["\u{feff}a:1=2\r\nb@h:2", "#x:9\n\na:1 = 2, # big\n\tb @ h:2,", "a:1=2\rb@h:2"] {
        assert_eq!(plan(text, "c, d,"), clean, "{text}");
    }
}

#[test]
fn text_that_is_not_a_node_is_refused() {
    let shell = Shell::new();
    for (text, reason) in [
        ("a:1,5\nb:1,7", "CSV"),
        ("Servers\na:1\nb:1", "heading"),
        ("a:1:5", "colons"),
        ("a;b", "comma"),
        ("a、b", "comma"),
        ("\"a\"", "quotes"),
        ("a\u{2060}:1", "invisible"),
    ] {
        shell.save(text).reports(&OWNER, 2, reason);
    }
    for text in ["1,2,3", "3f2a,1234", "3f2a\n1234", "节点,[::1],[::1]:2,unix:/a:b,/c", "host,b:1"]
    {
        shell.save(text).prints(&OWNER);
    }
}

#[test]
fn a_bom_is_not_part_of_the_first_key() {
    let shell = Shell::new();
    shell.save("a");
    assert_eq!(shell.feed(&OWNER, "\u{feff}k\n".as_bytes()).stdout, b"k a\n");
    assert_eq!(shell.feed(&OWNER, b"\xff\xfek\0\n\0").stdout, b"k a\n");
}

#[test]
fn fewer_points_make_room_for_more_weight() {
    let shell = Shell::new();
    shell.save("a=60000,b=60000").reports(&OWNER, 2, "points");
    shell.prints(&[&OWNER[..], &["--points", "1"]].concat());
}
