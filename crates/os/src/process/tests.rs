//! On Linux, most of these run the code for both systems.
#![allow(unused_qualifications, reason = "on macOS, both paths name the same function")]

use std::io::{BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, waitid};

use super::*;

const VARIABLE: &str = "ALTHING_TEST_CHILD";

#[test]
fn a_child_is_found_with_its_environment_until_it_is_a_zombie() {
    // The child is this program, because macOS hides the environment of its own.
    if std::env::var_os(VARIABLE).is_some() {
        println!("started");
        std::io::stdin().read_line(&mut String::new()).expect("the test keeps it open");
        return;
    }
    let mut child = start_again("a_child_is_found");
    let id = Pid::from_child(&child);
    assert!(all().any(|process| process == id));
    assert!(portable::all().any(|process| process == id));
    let expected = format!("{VARIABLE}=a b");
    for found in [environment(id), portable::environment(id)] {
        assert!(found.split(|byte| *byte == 0).any(|entry| entry == expected.as_bytes()));
    }
    assert_eq!([is_running(id), portable::is_running(id), is_group_running(id)], [true; 3]);

    portable::signal_group(id, Signal::KILL).expect("the group runs");
    waitid(WaitId::Pid(id), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT).expect("it is a child");
    assert_eq!([is_running(id), portable::is_running(id), is_group_running(id)], [false; 3]);
    assert_ne!(signal_group(id, Signal::KILL), Err(Errno::PERM));
    child.wait().expect("it has exited");
}

fn start_again(test: &str) -> Child {
    let mut command = Command::new(portable::own_program().expect("this is a program"));
    command.args([test, "--nocapture"]).env(VARIABLE, "a b").process_group(0);
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts");
    let mut lines = BufReader::new(child.stdout.as_mut().expect("it is piped")).lines();
    assert!(lines.any(|line| line.is_ok_and(|line| line.contains("started"))));
    child
}

#[test]
fn only_an_ignored_signal_is_listed() {
    // Rust's runtime ignores the first, and handles the second.
    let signals = [Signal::PIPE, Signal::SEGV, Signal::VTALARM];
    assert_eq!(ignored_signals(&signals), Some(vec![Signal::PIPE]));
    assert_eq!(portable::ignored_signals(&signals), Some(vec![Signal::PIPE]));
}

#[test]
fn every_value_of_the_usage_is_known() {
    assert_eq!(portable::raise_file_limit(), raise_file_limit());
    for found in [usage(), portable::usage()] {
        assert!(found.resident_bytes > Some(0) && found.virtual_bytes > found.resident_bytes);
        assert!(found.open_files > Some(0) && found.open_files_max > found.open_files);
        assert!(found.cpu_seconds.is_some() && found.start_unix_seconds > Some(0.0), "{found:?}");
    }
}
