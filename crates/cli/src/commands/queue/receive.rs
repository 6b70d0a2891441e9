//! `althing queue receive`: prints messages and completes them.

use std::num::NonZero;
use std::time::Duration;

use althing::queue::{Consumer, Delivery};
use althing_process::signals::{Signals, exit_code};
use clap::Args;
use futures_util::StreamExt as _;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use serde_json::json;

use super::{Force, Target, message_json};
use crate::duration;
use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::logging::init_logging;
use crate::monitoring::MetricsArguments;
use crate::outcome::Outcome;
use crate::output::{Format, escaped_json, print_unless_closed, printable};
use crate::runtime::blocking;

/// Maximum number of printed messages whose completion is not confirmed yet.
const UNCONFIRMED_MAX: usize = 1000;

/// Arguments of `althing queue receive`.
#[derive(Args, Debug)]
#[command(after_help = "\
A message is done once it is printed, whatever the reader does with it. Use `althing queue run` if
the work can fail. Exits with 3 if --wait ends before the first message.

Examples:
  althing queue receive mail --wait 10s
  althing queue receive mail --follow -o json")]
pub(crate) struct ReceiveArguments {
    #[command(flatten)]
    metrics: MetricsArguments,
    #[command(flatten)]
    target: Target,
    /// Number of messages
    #[arg(long, default_value = "1", conflicts_with = "follow")]
    count: NonZero<usize>,
    /// Receive until interrupted, or until --wait ends
    #[arg(long)]
    follow: bool,
    /// Stop after this time without a message
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    wait: Option<Duration>,
    #[command(flatten)]
    force: Force,
}

pub(super) async fn run(
    global: &GlobalArguments,
    arguments: &ReceiveArguments,
) -> Result<Outcome, Failure> {
    arguments.force.check(&arguments.target.queue)?;
    arguments.metrics.start()?;
    let count = if arguments.follow { usize::MAX } else { arguments.count.get() };
    init_logging("warn");
    let queue = arguments.target.open(global).await?;
    // The limit of attempts belongs to the consumers that can fail.
    let builder = queue.consumer().attempts(u32::MAX).follow_policy(false);
    let consumer = builder.prefetch(count.min(500)).start().await?;
    let mut signals = Signals::listen()?;
    let mut unconfirmed = FuturesUnordered::new();
    let receiving = async {
        for received in 0..count {
            let Some(mut delivery) = next(&consumer, arguments.wait).await? else {
                let none = Failure::new(Kind::NotFound, "no message arrived in time");
                return if received == 0 { Err(none) } else { Ok(Outcome::Done) };
            };
            delivery.release_on_drop();
            let line = as_line(&delivery, global.format());
            match blocking(move || print_unless_closed(&line)).await {
                Ok(true) => unconfirmed.push(delivery.done()),
                closed => {
                    delivery.release().await?;
                    return closed.map(|_| Outcome::Done);
                }
            }
            if unconfirmed.len() > UNCONFIRMED_MAX {
                unconfirmed.next().await.transpose()?;
            }
        }
        Ok(Outcome::Done)
    };
    let outcome = tokio::select! {
        outcome = receiving => outcome,
        signal = signals.received() => Ok(Outcome::Exit(exit_code(signal))),
    };
    let confirmed = try_join_all(unconfirmed).await;
    consumer.close().await;
    confirmed.map_err(Failure::from).and(outcome)
}

fn as_line(delivery: &Delivery, format: Format) -> Vec<u8> {
    let mut line = match format {
        Format::Raw => delivery.body().to_vec(),
        Format::Table => printable(delivery.body()).into_bytes(),
        Format::Json => {
            let mut document = message_json(delivery.message());
            document["attempt"] = json!(delivery.attempt());
            document["token"] = json!(delivery.token().number());
            escaped_json(document).into_bytes()
        }
    };
    line.push(b'\n');
    line
}

/// Returns `None` if `wait` ends first.
async fn next(consumer: &Consumer, wait: Option<Duration>) -> Result<Option<Delivery>, Failure> {
    Ok(match wait {
        Some(wait) => consumer.receive_within(wait).await?,
        None => Some(consumer.receive().await?),
    })
}
