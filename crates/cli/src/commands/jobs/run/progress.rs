//! The progress line: a bar with total, rate, time left and machines.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use althing::jobs::Status;
use indicatif::{ProgressBar, ProgressStyle};

use crate::output::progress_bar;

/// The time over which the rate is measured, if enough tasks finish in it.
const RATE_WINDOW: Duration = Duration::from_secs(30);
/// The number of changes of the count that the rate covers at least, for slow tasks.
const SAMPLES_MIN: usize = 20;
/// The interval of the lines of `--bar` where no bar can be drawn.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// Draws the bar on a terminal, and clears it on drop.
pub(super) struct Meter {
    pub(super) bar: ProgressBar,
    /// When the next plain line is due, if they are wanted.
    next_line: Option<Instant>,
    /// The number of finished tasks, each time it has changed.
    samples: VecDeque<(Instant, u64)>,
}

/// What is known of a job's workers.
#[derive(Clone, Copy)]
pub(super) struct Situation {
    pub(super) machines: usize,
    pub(super) lacks_workers: bool,
}

impl Meter {
    /// Nothing is drawn before the first update, so a short run shows no bar.
    pub(super) fn new(name: &str, wants_lines: bool) -> Self {
        let bar = progress_bar(None, "").with_prefix(name.to_owned());
        let next_line = (wants_lines && bar.is_hidden()).then(Instant::now);
        Self { bar, next_line, samples: VecDeque::new() }
    }

    /// Returns a line to print, if one is due in place of the bar.
    pub(super) fn update(&mut self, status: &Status, situation: Situation) -> Option<String> {
        let now = Instant::now();
        let finished = status.done + status.failed;
        let text = describe(status, self.rate(now, finished), situation);
        let template = match status.total {
            Some(_) => "{prefix:.bold} {bar:24.green/dim} {wide_msg}",
            None => "{prefix:.bold} {spinner:.green} {wide_msg}",
        };
        let style = ProgressStyle::with_template(template).expect("the template is valid");
        self.bar.set_style(style.progress_chars("━╸─"));
        self.bar.update(|state| {
            state.set_len(status.total.unwrap_or(0));
            state.set_pos(finished);
        });
        self.bar.set_message(text.clone());
        self.next_line.take_if(|due| *due <= now)?;
        self.next_line = Some(now + LINE_INTERVAL);
        Some(format!("{}: {text}", status.name))
    }

    /// Returns the tasks per second.
    fn rate(&mut self, now: Instant, finished: u64) -> Option<f64> {
        if self.samples.back().is_none_or(|(_, count)| *count != finished) {
            self.samples.push_back((now, finished));
        }
        while self.samples.len() > SAMPLES_MIN && now - self.samples[0].0 > RATE_WINDOW {
            self.samples.pop_front();
        }
        let (since, before) = self.samples[0];
        (finished > before).then(|| (finished - before) as f64 / (now - since).as_secs_f64())
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

fn describe(status: &Status, rate: Option<f64>, situation: Situation) -> String {
    let finished = status.done + status.failed;
    let unfinished = status.open + status.running;
    let mut parts = vec![match status.total {
        Some(total) => format!("{finished}/{total}"),
        None => format!("{finished}/{}+", finished + unfinished),
    }];
    parts.extend((status.failed > 0).then(|| format!("{} failed", status.failed)));
    match &status.after {
        Some(job) if finished + status.running == 0 => {
            parts.push(format!("waiting for the job `{job}`"))
        }
        _ if status.total.is_none() && unfinished == 0 => {
            parts.push("waiting for input".to_owned())
        }
        _ if situation.lacks_workers => parts.push("waiting for workers".to_owned()),
        _ => {
            parts.extend(rate.map(rate_text));
            let left = rate.filter(|_| status.total.is_some()).map(|rate| unfinished as f64 / rate);
            parts.extend(left.map(|seconds| format!("{} left", time_text(seconds.ceil()))));
            parts.extend(
                (situation.machines > 0).then(|| count_text(situation.machines as u64, "machine")),
            );
        }
    }
    parts.join(" · ")
}

pub(super) fn rate_text(rate: f64) -> String {
    let units = [(rate, "s"), (rate * 60.0, "min")];
    let (rate, unit) = units.into_iter().find(|it| it.0 >= 1.0).unwrap_or((rate * 3600.0, "h"));
    format!("{rate:.*}/{unit}", usize::from(rate < 10.0))
}

pub(super) fn time_text(seconds: f64) -> String {
    match seconds as u64 {
        ..10 if seconds.fract() > 0.0 => format!("{seconds:.1}s"),
        whole @ ..60 => format!("{whole}s"),
        whole @ ..3600 => format!("{}m {}s", whole / 60, whole % 60),
        whole => format!("{}h {}m", whole / 3600, whole / 60 % 60),
    }
}

pub(super) fn count_text(count: u64, thing: &str) -> String {
    format!("{count} {thing}{}", if count == 1 { "" } else { "s" })
}

#[test]
fn rates_and_times_have_a_unit_that_fits() {
    assert_eq!([680.4, 2.0, 0.1, 0.001].map(rate_text), ["680/s", "2.0/s", "6.0/min", "3.6/h"]);
    assert_eq!(
        [0.31, 7.0, 12.5, 61.0, 7300.0].map(time_text),
        ["0.3s", "7s", "12s", "1m 1s", "2h 1m"]
    );
}
