//! Gathers the members of groups.
//!
//! A worker stores the results of the members that have just ended in one *part*, and then sets
//! their bits in the group's *tally*. Whoever finds all bits set goes on. So a member costs less
//! than one request, if the members are quick.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_engine_api::backoff::pause_after_conflicts;
use althing_engine_api::{Error, ErrorKind};
use futures_util::future::join_all;

use super::FlowRun;
use super::plan::Output;
use crate::batcher::Batcher;
use crate::tasks::record::{Time, new_token};
use crate::tasks::stored::{Folder, from_json, to_json};

/// How long a worker waits for further members.
const LINGER: Duration = Duration::from_millis(25);

/// The members that one worker has yet to store.
pub(in crate::tasks) struct Joins(Batcher<Member, bool>);

pub(super) struct Member {
    pub(super) run: FlowRun,
    pub(super) group: usize,
    pub(super) index: usize,
    /// `None` if nothing reads the result of the group.
    pub(super) output: Option<Output>,
    /// The step whose end has led here.
    pub(super) step: Option<usize>,
}

impl Joins {
    pub(in crate::tasks) fn new() -> Self {
        Self(Batcher::new(&(), store_batch).with_linger(LINGER))
    }

    /// Stores a member together with others. Returns whether its group is complete, and this
    /// caller must send the next stage.
    pub(super) async fn add(&self, member: Member) -> Result<bool, Error> {
        self.0.submit(member, 0).await
    }
}

/// Like [`Joins::add`], without waiting for other members.
pub(super) async fn add_alone(member: Member) -> Result<bool, Error> {
    store_members(&[&member]).await
}

/// Returns the outputs of all members, in their order.
pub(super) async fn read_outputs(run: &FlowRun, group: usize) -> Result<Vec<Output>, Error> {
    let folder = run.folder();
    let mut outputs = BTreeMap::new();
    for part in folder.kv.list(&folder.key(&format!("parts/{group}/"))).await? {
        // Of a member that has run twice, every reader takes the earlier result.
        for (index, output) in from_json::<Vec<(usize, Output)>>(&part.value)? {
            outputs.entry(index).or_insert(output);
        }
    }

    if outputs.len() < run.plan.nodes[group].members().len() {
        let message = "some results of the group have expired, or were deleted";
        return Err(Error::new(ErrorKind::Lost, message));
    }
    Ok(outputs.into_values().collect())
}

/// Returns for each member whether it has finished.
pub(in crate::tasks) async fn read_tally(run: &FlowRun, group: usize) -> Result<Vec<bool>, Error> {
    let folder = run.folder();
    let entry = folder.kv.get(&folder.key(&tally_name(group))).await?;
    let bits = entry.map(|entry| entry.value).unwrap_or_default();

    let is_set =
        |index: usize| bits.get(index / 8).is_some_and(|byte| byte & 1 << (index % 8) != 0);
    Ok((0..run.plan.nodes[group].members().len()).map(is_set).collect())
}

async fn store_batch((): (), members: Vec<Member>) -> Vec<Result<bool, Error>> {
    let mut groups = BTreeMap::<_, Vec<usize>>::new();
    for (position, member) in members.iter().enumerate() {
        groups.entry((&member.run.plan.token, member.group)).or_default().push(position);
    }

    let of_group =
        |positions: &Vec<usize>| Vec::from_iter(positions.iter().map(|at| &members[*at]));
    let batches = Vec::from_iter(groups.values().map(of_group));
    let stored = join_all(Vec::from_iter(batches.iter().map(|batch| store_members(batch)))).await;

    let mut results = vec![Ok(false); members.len()];
    for (positions, stored) in groups.values().zip(stored) {
        for position in positions {
            let is_first = *position == positions[0];
            results[*position] = stored.clone().map(|is_complete| is_complete && is_first);
        }
    }
    results
}

/// Stores members of one group, and returns whether that is complete.
async fn store_members(members: &[&Member]) -> Result<bool, Error> {
    let Member { run, group, .. } = members[0];
    if !run.goes_on(&Vec::from_iter(members.iter().filter_map(|member| member.step))).await? {
        return Ok(false);
    }

    let folder = run.folder();
    let outputs = members.iter().filter_map(|member| Some((member.index, member.output.as_ref()?)));
    let outputs = Vec::from_iter(outputs);
    if !outputs.is_empty() {
        let name = format!("parts/{group}/{:015}-{}", Time::now().0, new_token());
        folder.kv.write(folder.put(&name, to_json(&outputs))).await?;
    }

    let size = run.plan.nodes[*group].members().len();
    let indexes = Vec::from_iter(members.iter().map(|member| member.index));
    Ok(set_bits(&folder, &tally_name(*group), size, &indexes).await? == size)
}

/// Returns the number of all bits that are set.
async fn set_bits(
    folder: &Folder,
    name: &str,
    size: usize,
    indexes: &[usize],
) -> Result<usize, Error> {
    let mut conflicts = 0;
    // Each conflict has set another bit, so there are at most `size`.
    loop {
        let entry = folder.kv.get(&folder.key(name)).await?;
        let mut bits = entry.as_ref().map(|entry| entry.value.clone()).unwrap_or_default();
        bits.resize(size.div_ceil(8), 0);
        let before = count_bits(&bits);
        indexes.iter().for_each(|index| bits[index / 8] |= 1 << (index % 8));
        let after = count_bits(&bits);
        if after == before {
            return Ok(after);
        }

        let write = match entry {
            Some(entry) => folder.put(name, &bits).if_revision(entry.revision),
            None => folder.put(name, &bits).if_absent(),
        };
        if folder.kv.write(write).await?.is_some() {
            return Ok(after);
        }
        pause_after_conflicts(conflicts).await;
        conflicts += 1;
    }
}

fn count_bits(bytes: &[u8]) -> usize {
    bytes.iter().map(|byte| byte.count_ones() as usize).sum()
}

fn tally_name(group: usize) -> String {
    format!("tallies/{group}")
}
