//! `althing queue policy`, and the options that a policy shares with `althing queue run`.

use std::num::NonZero;
use std::time::Duration;

use althing::queue::Policy;
use clap::Args;
use serde_json::json;

use super::Target;
use crate::duration;
use crate::failure::Failure;
use crate::global::GlobalArguments;
use crate::output::{Format, print_json, print_line};

/// The default of `--backoff`, and the factor that leads from it to `--backoff-max`.
const BACKOFF: (Duration, u32) = (Duration::from_secs(1), 300);

/// Arguments of `althing queue policy`.
#[derive(Args, Debug)]
#[command(after_help = "\
Stores the given options, keeps the others, and prints the result. Every consumer of the group
applies them within 10 seconds, instead of its own.

Examples:
  althing queue policy mail --attempts 25 --backoff 10s --backoff-max 1d --time-limit 5m
  althing queue policy mail --clear")]
pub(crate) struct StoreArguments {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    policy: PolicyArguments,
    /// How long a ready message may wait before `doctor` names the group [default: while the work
    /// advances as its limits allow]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    max_wait: Option<Duration>,
    /// Remove the stored options first
    #[arg(long)]
    clear: bool,
}

/// The settings that a group can store.
#[derive(Args, Debug)]
pub(super) struct PolicyArguments {
    /// Attempts after which a message is dead [default: 5]
    #[arg(long, value_name = "COUNT")]
    attempts: Option<NonZero<u32>>,
    /// Delay before the second attempt; it doubles with each further one [default: 1s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    backoff: Option<Duration>,
    /// Longest delay between two attempts [default: 300 times --backoff]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    backoff_max: Option<Duration>,
    /// End an attempt after this time, with SIGTERM and 3 seconds later SIGKILL
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    time_limit: Option<Duration>,
    /// Messages of the group that run at the same time, on all machines together
    #[arg(long, value_name = "COUNT")]
    max_running: Option<NonZero<u32>>,
    /// Attempts that start in a time, on all machines together, e.g. 100/s or 5/10m
    #[arg(long, value_name = "COUNT/TIME", value_parser = parse_rate)]
    rate: Option<(u32, Duration)>,
    /// Attempts that start at once under the rate, after an idle time [default: 1]
    #[arg(long, value_name = "COUNT")]
    burst: Option<NonZero<u32>>,
    /// Dead messages to keep; consumers delete the oldest [default: all]
    #[arg(long, value_name = "COUNT")]
    max_dead: Option<NonZero<u32>>,
    /// Time after which consumers delete a dead message, e.g. 14d [default: never]
    #[arg(long, value_name = "TIME", value_parser = duration::parse_age)]
    dead_retention: Option<Duration>,
}

impl PolicyArguments {
    /// Returns the given options, and those of `base` for the others.
    pub(super) fn over(&self, base: Policy) -> Result<Policy, Failure> {
        let mut policy = Policy::default();
        policy.attempts = self.attempts.map(NonZero::get);
        (policy.time_limit, policy.max_running) =
            (self.time_limit, self.max_running.map(NonZero::get));
        policy.rate = self.rate;
        policy.burst = self.burst.map(NonZero::get);
        policy.max_dead = self.max_dead.map(NonZero::get);
        policy.dead_retention = self.dead_retention;
        if self.backoff.or(self.backoff_max).is_some() {
            let (first, longest) = base.backoff.unzip();
            let first = self.backoff.or(first).unwrap_or(BACKOFF.0);
            // A limit that has followed from --backoff follows its new value too.
            let derived = base.backoff.map(|it| it.0.saturating_mul(BACKOFF.1));
            let longest = self.backoff_max.or_else(|| longest.filter(|it| Some(*it) != derived));
            let longest = longest.unwrap_or_else(|| first.saturating_mul(BACKOFF.1));
            if longest < first {
                let [first, longest] = [first, longest].map(humantime::format_duration);
                let message = format!("--backoff-max {longest} is shorter than --backoff {first}");
                return Err(Failure::usage(message).hint("give both options"));
            }
            policy.backoff = Some((first, longest));
        }
        Ok(policy.or(base))
    }
}

pub(super) async fn run(
    global: &GlobalArguments,
    arguments: &StoreArguments,
) -> Result<(), Failure> {
    let queue = arguments.target.open(global).await?;
    let stored = queue.control().await?.policy;
    let given = &arguments.policy;
    let base = if arguments.clear { Policy::default() } else { stored };
    if given.backoff_max.is_some() && given.backoff.is_none() && base.backoff.is_none() {
        return Err(Failure::usage("a policy stores --backoff-max only with --backoff")
            .hint("give both options"));
    }
    let mut policy = given.over(base)?;
    policy.max_wait = arguments.max_wait.or(policy.max_wait);
    if policy != stored {
        queue.set_policy(policy).await?;
    }
    match global.format() {
        Format::Json => print_json(json!({
            "attempts": policy.attempts,
            "backoff_seconds": policy.backoff.map(|it| it.0.as_secs_f64()),
            "backoff_max_seconds": policy.backoff.map(|it| it.1.as_secs_f64()),
            "time_limit_seconds": policy.time_limit.map(|it| it.as_secs_f64()),
            "max_running": policy.max_running,
            "rate": policy.rate.map(|it| it.0),
            "rate_seconds": policy.rate.map(|it| it.1.as_secs_f64()),
            "burst": policy.burst,
            "max_wait_seconds": policy.max_wait.map(|wait| wait.as_secs_f64()),
            "max_dead": policy.max_dead,
            "dead_retention_seconds": policy.dead_retention.map(|it| it.as_secs_f64()),
        })),
        Format::Table if policy == Policy::default() => {
            print_line("each consumer has its own options")
        }
        Format::Table | Format::Raw => print_line(describe(policy)),
    }
}

/// Returns the policy as options.
pub(super) fn describe(policy: Policy) -> String {
    let time = |time| humantime::format_duration(time).to_string().replace(' ', "");
    let options = [
        ("attempts", policy.attempts.map(|it| it.to_string())),
        ("backoff", policy.backoff.map(|it| time(it.0))),
        ("backoff-max", policy.backoff.map(|it| time(it.1))),
        ("time-limit", policy.time_limit.map(time)),
        ("max-running", policy.max_running.map(|it| it.to_string())),
        ("rate", policy.rate.map(|(count, period)| format!("{count}/{}", time(period)))),
        ("burst", policy.burst.map(|burst| burst.to_string())),
        ("max-wait", policy.max_wait.map(time)),
        ("max-dead", policy.max_dead.map(|it| it.to_string())),
        ("dead-retention", policy.dead_retention.map(time)),
    ];
    let options = options.into_iter().filter_map(|(name, it)| Some(format!("--{name} {}", it?)));
    options.collect::<Vec<_>>().join(" ")
}

fn parse_rate(text: &str) -> Result<(u32, Duration), String> {
    let parse = || {
        let (count, period) = text.split_once('/')?;
        let one = if period.starts_with(char::is_alphabetic) { "1" } else { "" };
        Some((count.parse().ok()?, duration::parse(&format!("{one}{period}")).ok()?))
    };
    parse().ok_or_else(|| "write a whole number and a time, such as 100/s or 5/10m".to_owned())
}
