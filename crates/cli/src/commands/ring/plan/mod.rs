//! `althing ring plan`: previews which keys a change of nodes would move.

mod analysis;
mod change;
mod chart;
mod show;

use althing_ring::{RapidHash, Ring, RingError, Settings};
use clap::Args;

use super::nodes::NodeArguments;
use crate::failure::Failure;
use crate::input::NormalizingParser;
use crate::interruption::Interruption;
use crate::outcome::Outcome;
use crate::output::{Format, progress_bar};
use analysis::Analysis;
use change::{Change, IndexedName};

/// Maximum number of sample keys.
const KEYS_MAX: u64 = 1_000_000_000;

/// Arguments of `althing ring plan`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Shares and moves are computed exactly from the hash ranges of both rings. Sample keys show the
random deviation from those shares, and how many keys modulo hashing would move.

Raw output has these lines; pairs of values are before and after the change:

  node NAME WEIGHT WEIGHT SHARE SHARE KEYS KEYS
  move FROM TO SHARE KEYS
  moved SHARE KEYS
  modulo SHARE KEYS

Examples:
  althing ring plan --nodes a=1,b=2 --add c=1
  althing ring plan --nodes a,b,c,d --remove d --reweight a=2 --keys 10000000
  althing ring plan --nodes-file nodes --add new@10.0.0.9:11211 -o json")]
pub(crate) struct PlanArguments {
    #[command(flatten)]
    nodes: NodeArguments,
    /// Nodes to add
    #[arg(long, value_name = "NODE,..")]
    add: Option<String>,
    /// Names of nodes to remove
    #[arg(long, value_name = "NAME,..")]
    remove: Option<String>,
    /// New weights of existing nodes
    #[arg(long, value_name = "NAME=WEIGHT,..")]
    reweight: Option<String>,
    /// Number of sample keys, from 0 to one billion
    #[arg(
        long,
        value_name = "COUNT",
        default_value = "1000000",
        value_parser = NormalizingParser(clap::value_parser!(u64).range(..=KEYS_MAX))
    )]
    keys: u64,
    /// Points per unit of weight
    #[arg(
        long,
        value_name = "COUNT",
        default_value = "160",
        value_parser = NormalizingParser(clap::value_parser!(u32).range(1..=100_000))
    )]
    points: u32,
}

/// Analyzes the change and prints the result.
pub(crate) fn run(arguments: &PlanArguments, format: Format) -> Result<Outcome, Failure> {
    let change = Change::new(
        arguments.nodes.read()?,
        arguments.add.as_deref(),
        arguments.remove.as_deref(),
        arguments.reweight.as_deref(),
    )?;
    let before = ring(&change, arguments.points, |planned| planned.before)?;
    let after = ring(&change, arguments.points, |planned| planned.after)?;
    let bar =
        progress_bar(Some(arguments.keys), "{bar:30} {human_pos} of {human_len} keys, {eta} left");
    let interruption = Interruption::listen()?;
    let proceed = |done| {
        bar.set_position(done);
        !interruption.is_requested()
    };
    let analysis = Analysis::new(&change, &before, &after, arguments.keys, &proceed);
    bar.finish_and_clear();
    show::show(&change, &analysis, format)?;
    Ok(interruption.finish_and_warn_if_interrupted().unwrap_or(Outcome::Done))
}

/// Builds the ring before or after the change, depending on which weight `weight` selects.
fn ring(
    change: &Change,
    points: u32,
    weight: impl Fn(&change::PlannedNode) -> Option<u32>,
) -> Result<Ring<IndexedName>, Failure> {
    let settings = Settings::default().points_per_weight(points);
    let nodes = change
        .nodes_with_ids()
        .filter_map(|(id, planned)| Some(althing_ring::Node::new(id).weight(weight(planned)?)));
    Ring::with_hasher(settings, RapidHash, nodes).map_err(|error| {
        let failure = Failure::usage("cannot build a ring from these nodes").cause(error);
        match error {
            RingError::TooManyPoints { .. } => {
                failure.hint("scale the weights down, or use fewer --points")
            }
            _ => failure,
        }
    })
}
