//! Runs each mix in a new process, and explains a failure.

use std::fmt::Write as _;
use std::io::Read as _;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;
use std::{env, thread};

use crate::mix::Mix;
use crate::rules::Rule;
use crate::world::{TIMELINE_MARK, VERDICT_MARK, Verdict};

/// Has the mix for the new process.
pub(crate) const MIX_VARIABLE: &str = "ALTHING_WORLD_MIX";
/// A run takes a fraction of a second, unless a loop never lets the simulated time pass.
const REAL_TIME_MAX: Duration = Duration::from_secs(60);
const OUTPUT_BYTES_MAX: u64 = 16 << 20;
const SHOWN_LINES_MAX: usize = 150;

pub(crate) fn run(mix: &Mix) -> Verdict {
    let mut child = Command::new(env::current_exe().expect("the test has a path"))
        .args(["--exact", "one_seed_gives_one_run", "--nocapture", "--test-threads=1"])
        .env_clear()
        // A coordinator would read the machine's certificates, which takes a fifth of a run.
        .env("SSL_CERT_FILE", "/dev/null")
        .env(MIX_VARIABLE, serde_json::to_string(mix).expect("a mix has a form in JSON"))
        .stdout(Stdio::piped())
        .spawn()
        .expect("the test starts itself");

    let mut stdout = child.stdout.take().expect("it is a pipe").take(OUTPUT_BYTES_MAX);
    let (end_sender, end) = mpsc::channel::<()>();
    let reader = thread::spawn(move || {
        let _end_sender = end_sender;
        let mut output = Vec::new();
        stdout.read_to_end(&mut output).expect("the pipe is readable");
        output
    });
    let _ = end.recv_timeout(REAL_TIME_MAX);
    let _ = child.kill();
    child.wait().expect("the process ends");

    parse(&String::from_utf8_lossy(&reader.join().expect("the reader ends")))
}

fn parse(output: &str) -> Verdict {
    let (_, output) = output.split_once(TIMELINE_MARK).expect("the run has started");
    let (timeline, verdict) = match output.split_once(VERDICT_MARK) {
        Some((timeline, json)) => {
            (timeline, serde_json::from_str(json).expect("the verdict is valid"))
        }
        None => {
            let broken = Some((Rule::TimePasses, "the run hangs or crashes".to_owned()));
            (output, Verdict { broken, ..Verdict::default() })
        }
    };
    Verdict { timeline: timeline.lines().map(str::to_owned).collect(), ..verdict }
}

/// Returns the seed, the smallest mix that breaks the same rule, and the timeline of that.
pub(crate) fn explain(mix: &Mix, verdict: Verdict) -> String {
    let (smallest, verdict) = shrink(mix.clone(), verdict);
    let (rule, what) = verdict.broken.expect("the run has failed");

    let mut text = format!("seed {} breaks the rule {rule:?}: {}\n", mix.seed, rule.promise());
    let _ = writeln!(text, "smallest mix: {:?}", smallest.switches);
    let left_out = verdict.timeline.len().saturating_sub(SHOWN_LINES_MAX);
    if left_out > 0 {
        let _ = writeln!(text, "({left_out} earlier lines)");
    }
    for line in &verdict.timeline[left_out..] {
        let _ = writeln!(text, "{line}");
    }
    let _ = writeln!(text, "=> {what}");
    let _ = write!(text, "again: ALTHING_SEED={} cargo test --test world every_seed", mix.seed);
    text
}

fn shrink(mut mix: Mix, mut verdict: Verdict) -> (Mix, Verdict) {
    let rule = |verdict: &Verdict| verdict.broken.as_ref().map(|(rule, _)| *rule);
    loop {
        let size = mix.switches.len();
        for switch in mix.switches.clone() {
            if !mix.switches.contains(&switch) {
                continue;
            }
            let smaller = mix.without(switch);
            let found = run(&smaller);
            if rule(&found) == rule(&verdict) {
                (mix, verdict) = (smaller, found);
            }
        }
        if mix.switches.len() == size {
            return (mix, verdict);
        }
    }
}
