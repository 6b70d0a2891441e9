//! `althing ring owner`: test vectors recorded from other programs, input handling and errors.

use std::fmt::Write as _;
use std::io::Write as _;
use std::process::{Output, Stdio};

use serde_json::{Value, json};

use crate::support::althing;

/// Runs the command with `input` on its standard input.
fn run(arguments: &[&str], input: &[u8]) -> Output {
    let mut process = althing()
        .args(["ring", "owner"])
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary starts");
    let mut stdin = process.stdin.take().expect("the stream is piped");
    let input = input.to_vec();
    // Write from a thread, because the output may fill its pipe before all keys are written.
    let writer = std::thread::spawn(move || {
        // The command may reject its arguments before it reads any input.
        let _ = stdin.write_all(&input);
    });
    let output = process.wait_with_output().expect("it exits");
    writer.join().expect("writing does not panic");
    output
}

/// Runs the command, asserts success, and returns stdout.
fn printed(arguments: &[&str], input: &[u8]) -> Vec<u8> {
    let output = run(arguments, input);
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    output.stdout
}

/// Runs a command that must fail. Returns the exit code and the JSON error.
fn refused(arguments: &[&str], input: &[u8]) -> (i32, Value) {
    let output = run(&[arguments, &["-o", "json"]].concat(), input);
    let error = serde_json::from_slice(&output.stderr);
    let error = error.unwrap_or_else(|_| panic!("{arguments:?}: no JSON: {output:?}"));
    (output.status.code().expect("no signal"), error)
}

fn with_weights(addresses: &[String], weights: &[u32]) -> String {
    let mut list = String::new();
    for (address, weight) in addresses.iter().zip(weights) {
        write!(list, ",{address}={weight}").expect("writing to a string succeeds");
    }
    list.split_off(1)
}

fn addresses(prefix: &str, count: u32, suffix: &str) -> Vec<String> {
    (1..=count).map(|number| format!("{prefix}{number}{suffix}")).collect()
}

#[test]
fn every_key_of_every_vector_agrees() {
    let ones = [1; 5];
    let rising = [1, 2, 3, 5, 10];
    let nginx = addresses("127.0.0.1:1900", 5, "");
    let local = addresses("127.0.0.1:1910", 5, "");
    let named: Vec<String> =
        local.iter().enumerate().map(|(number, server)| format!("srv{number}@{server}")).collect();
    let ten = addresses("10.0.1.", 8, ":11211");
    for (format, nodes, vectors) in [
        (
            "nginx",
            with_weights(&nginx, &ones),
            include_str!("../../../ring/tests/vectors/nginx-equal.csv"),
        ),
        (
            "nginx",
            with_weights(&nginx, &rising),
            include_str!("../../../ring/tests/vectors/nginx-weighted.csv"),
        ),
        (
            "libmemcached",
            with_weights(&local, &ones),
            include_str!("../../../ring/tests/vectors/libmemcached-ketama-unweighted5.csv"),
        ),
        (
            "libmemcached-weighted",
            with_weights(&ten, &[600, 300, 200, 350, 1000, 800, 950, 100]),
            include_str!("../../../ring/tests/vectors/libmemcached-weighted-w8.csv"),
        ),
        (
            "twemproxy-fnv1a_64",
            with_weights(&named, &ones),
            include_str!("../../../ring/tests/vectors/twemproxy-fnv1a_64_equal_named.csv"),
        ),
        (
            "twemproxy-md5",
            with_weights(&local, &rising),
            include_str!("../../../ring/tests/vectors/twemproxy-md5_weighted_plain.csv"),
        ),
    ] {
        let mut keys = String::new();
        let mut expected = String::new();
        for row in vectors.lines().skip(1) {
            let fields: Vec<&str> = row.split(',').collect();
            writeln!(keys, "{}", fields[0]).expect("writing to a string succeeds");
            writeln!(expected, "{} {}", fields[0], fields[2])
                .expect("writing to a string succeeds");
        }
        assert_eq!(expected.lines().count(), 200, "{format}");
        let printed = printed(&["--format", format, "--nodes", &nodes], keys.as_bytes());
        assert_eq!(String::from_utf8_lossy(&printed), expected, "{format}");
    }
}

#[test]
fn keys_are_bytes_with_any_line_ending() {
    let nodes = ["--format", "nginx", "--nodes", "a:1"];
    assert_eq!(printed(&nodes, b"\xff\x01 x\r\ny"), b"\xff\x01 x a:1\ny a:1\n");
    assert_eq!(printed(&nodes, b""), b"");
    let json = printed(&[&nodes[..], &["-o", "json"]].concat(), b"\xff\nk\n");
    let lines: Vec<Value> = json
        .split_inclusive(|byte| *byte == b'\n')
        .map(|line| serde_json::from_slice(line).expect("a line is an object"))
        .collect();
    let expected =
        [json!({"key": {"b64": "/w=="}, "owner": "a:1"}), json!({"key": "k", "owner": "a:1"})];
    assert_eq!(lines, expected);
}

#[test]
fn each_owner_is_printed_as_soon_as_its_key_is_read() {
    use std::io::{BufRead as _, BufReader};
    let mut process = althing()
        .args(["ring", "owner", "--format", "nginx", "--nodes", "a:1"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the binary starts");
    let mut stdin = process.stdin.take().expect("the stream is piped");
    let mut stdout = BufReader::new(process.stdout.take().expect("the stream is piped"));
    for key in ["one", "two"] {
        // Stdin stays open, so output that waited for end of input would never arrive.
        writeln!(stdin, "{key}").expect("it reads");
        let mut line = String::new();
        stdout.read_line(&mut line).expect("a response");
        assert_eq!(line, format!("{key} a:1\n"));
    }
    drop(stdin);
    assert!(process.wait().expect("it exits").success());
}

#[test]
fn invalid_nodes_are_a_usage_error_with_a_cause() {
    for (nodes, cause) in [
        ("a:1,=2", "missing address"),
        ("a:1,a:1", "duplicate server a:1"),
        ("a:1=0", "a:1 has weight 0"),
        ("a:1=99999999999", "must be an integer"),
        ("::1:80", "in brackets"),
        ("a:1=4294967295", "points: 687194767200 needed"),
        ("@a:1", "missing name"),
        ("a b:1", "whitespace"),
    ] {
        let (code, error) = refused(&["--format", "nginx", "--nodes", nodes], b"key\n");
        assert_eq!(code, 2, "{nodes}: {error}");
        let printed = error["cause"].as_str().expect("a cause");
        assert!(printed.contains(cause), "{nodes}: {printed}");
    }
    let (code, error) = refused(&["--format", "twemproxy-md5", "--nodes", "a"], b"");
    assert_eq!(code, 2);
    assert!(error["cause"].as_str().expect("a cause").contains("port"), "{error}");
    for arguments in [&["--format", "ketama", "--nodes", "a:1"][..], &["--format", "nginx"]] {
        assert_eq!(refused(arguments, b"").0, 2, "{arguments:?}");
    }
}

#[test]
fn a_bad_line_is_reported_by_number_after_the_good_ones() {
    let nodes = ["--format", "nginx", "--nodes", "a:1"];
    let output = run(&nodes, b"x\n\ny\n");
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(output.stdout, b"x a:1\n");
    assert!(String::from_utf8_lossy(&output.stderr).contains("line 2"), "{output:?}");

    let mut endless = b"x\n".to_vec();
    endless.resize(3 << 20, b'z');
    let output = run(&nodes, &endless);
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(output.stdout, b"x a:1\n");
    assert!(String::from_utf8_lossy(&output.stderr).contains("line 2 is longer"), "{output:?}");
}

#[test]
fn more_nodes_than_fit_on_a_command_line_come_from_a_file() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("nodes");
    let mut list = String::new();
    for number in 0..20_000 {
        writeln!(list, "10.{}.{}.{}:80", number / 65_536, number / 256 % 256, number % 256)
            .expect("writing to a string succeeds");
    }
    std::fs::write(&path, &list).expect("a temporary file");
    let path = path.to_str().expect("text");
    let printed = printed(&["--format", "nginx", "--nodes-file", path], b"key\n");
    let owner = String::from_utf8(printed).expect("text");
    assert!(list.contains(owner.trim_end().trim_start_matches("key ")), "{owner}");

    let (code, error) = refused(&["--nodes-file", "/nowhere/at/all"], b"");
    assert_eq!((code, error["cause"].is_string()), (1, true), "{error}");
    assert_eq!(refused(&["--nodes-file", path, "--nodes", "a:1"], b"").0, 2);
}

#[test]
fn althings_own_ring_gives_each_node_its_share_without_the_traps_of_the_others() {
    // With 25 equal servers, the 32-bit formats give each too few points, and the configuration
    // order breaks ties. Althing's ring does neither.
    let nodes: Vec<String> = (0..25).map(|number| format!("n{number}@10.0.0.{number}:1")).collect();
    let keys: String = (0..50_000).map(|number| format!("user:{number}\n")).collect();
    let told_by = |nodes: &[String]| {
        String::from_utf8(printed(&["--nodes", &nodes.join(",")], keys.as_bytes())).expect("text")
    };
    let forward = told_by(&nodes);
    let mut reversed = nodes.clone();
    reversed.reverse();
    assert!(forward == told_by(&reversed), "the result depends on the order of the nodes");

    // A 26th node takes keys from the others, and no key moves between the others.
    let mut more = nodes.clone();
    more.push("n25@10.0.0.25:1".to_owned());
    let after = told_by(&more);
    let moved: Vec<&str> =
        forward.lines().zip(after.lines()).filter(|(a, b)| a != b).map(|(_, b)| b).collect();
    assert!(moved.iter().all(|line| line.ends_with(" n25")), "{moved:?}");
    assert!((1_000..3_500).contains(&moved.len()), "{} of 50,000", moved.len());
    for number in 0..25 {
        let owner = format!(" n{number}");
        assert!(forward.lines().any(|line| line.ends_with(&owner)), "n{number} owns nothing");
    }

    // A node with weight 0 owns nothing, and cannot form a ring alone.
    let drained = printed(&["--nodes", "a:1=0,b:1"], b"x\ny\nz\n");
    assert_eq!(drained, b"x b:1\ny b:1\nz b:1\n");
    let (code, error) = refused(&["--nodes", "a:1=0"], b"");
    assert_eq!(code, 2, "{error}");
    let (code, error) = refused(&["--nodes", "a:1,a:1"], b"");
    assert_eq!(code, 2, "{error}");
}

#[test]
fn hostile_arguments_and_files_get_an_error() {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt as _;
    let output = althing()
        .args(["ring", "owner", "--nodes"])
        .arg(OsStr::from_bytes(b"a\xff:1"))
        .output()
        .expect("the binary starts");
    assert_eq!(output.status.code(), Some(2), "{output:?}");

    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("nodes");
    let file = path.to_str().expect("text");
    for (content, code) in [
        (&b"\xff\n"[..], 1),
        (b"", 2),
        (b"\n\r\n  \n", 2),
        (b"a:1\nb:1 c:1\n", 2),
        (b"a:1\r\nb:1=2\r\n", 0),
    ] {
        std::fs::write(&path, content).expect("a temporary file");
        let output = run(&["--format", "nginx", "--nodes-file", file], b"key\n");
        assert_eq!(output.status.code(), Some(code), "{content:?}: {output:?}");
    }
    let (code, _) = refused(&["--nodes-file", folder.path().to_str().expect("text")], b"");
    assert_eq!(code, 1, "a folder is not a file");

    // A very long node name must be shortened in the error.
    let long = format!("{}:1", "x".repeat(100_000));
    assert_eq!(printed(&["--nodes", &long], b"k\n").len(), 100_000 + 5);
    let (code, error) = refused(&["--nodes", &format!("{long}=x")], b"");
    assert_eq!(code, 2);
    assert!(error["message"].as_str().expect("a message").len() < 200, "{error}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs linux")]
fn an_output_that_cannot_be_written_is_a_failure_and_one_that_is_closed_is_none() {
    let nodes = ["ring", "owner", "--nodes", "a:1"];
    let folder = tempfile::tempdir().expect("a temporary folder");
    let keys = folder.path().join("keys");
    std::fs::write(&keys, "key\n".repeat(200_000)).expect("a temporary file");
    let input = || std::fs::File::open(&keys).expect("it was just written");

    let mut process = althing()
        .args(nodes)
        .stdin(input())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the binary starts");
    // The reader exits immediately, as `head` does.
    drop(process.stdout.take());
    assert!(process.wait().expect("it exits").success());

    let full = std::fs::OpenOptions::new().write(true).open("/dev/full");
    if let Ok(full) = full {
        let output = althing()
            .args(nodes)
            .stdin(input())
            .stdout(full)
            .stderr(Stdio::piped())
            .output()
            .expect("the binary starts");
        assert_eq!(output.status.code(), Some(1), "{output:?}");
    }
}
