//! Moves a submitted flow from stage to stage.

use std::collections::VecDeque;
use std::sync::Arc;

use althing_client::Client;
use althing_engine_api::engine::Page;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use serde_json::value::to_raw_value;

use super::Parcel;
use super::joins::{self, Joins, Member};
use super::plan::{Kind, Next, Node, Output, Plan};
use crate::tasks::record::{Ending, OPEN_FLOW_TIME, Record, Records, Stop};
use crate::tasks::stored::{Folder, Stored, from_json, to_json};
use crate::tasks::value::Value;

/// A larger result is stored once, and not in each message or part that has it.
const INLINE_RESULT_BYTES_MAX: usize = 4 << 10;
const INLINE_PLAN_BYTES_MAX: usize = 256 << 10;
/// The nodes of all plans that a worker keeps. It keeps the latest plan in any case.
const CACHED_NODES_MAX: usize = 100_000;
const CACHED_PLANS_MAX: usize = 64;
const PLAN_NAME: &str = "plan";

/// A flow whose plan is stored.
#[derive(Clone, Debug)]
pub(in crate::tasks) struct FlowRun {
    client: Client,
    pub(in crate::tasks) plan: Arc<Plan>,
}

/// The plans that one worker has read last. A stored plan never changes.
#[derive(Debug, Default)]
pub(in crate::tasks) struct Plans {
    recent: Mutex<VecDeque<FlowRun>>,
    /// The members of a group start together, and one of them reads the plan for all.
    reading: tokio::sync::Mutex<()>,
}

impl Plans {
    pub(in crate::tasks) async fn get(
        &self,
        client: &Client,
        token: &str,
    ) -> Result<Option<FlowRun>, Error> {
        if let Some(run) = self.take_to_front(token) {
            return Ok(Some(run));
        }
        let _reading = self.reading.lock().await;
        if let Some(run) = self.take_to_front(token) {
            return Ok(Some(run));
        }
        let Some(run) = FlowRun::load(client, token).await? else { return Ok(None) };

        let mut recent = self.recent.lock();
        let mut nodes = run.plan.nodes.len();
        recent.truncate(CACHED_PLANS_MAX - 1);
        recent.retain(|earlier| {
            nodes += earlier.plan.nodes.len();
            nodes <= CACHED_NODES_MAX
        });
        recent.push_front(run.clone());
        Ok(Some(run))
    }

    fn take_to_front(&self, token: &str) -> Option<FlowRun> {
        let mut recent = self.recent.lock();
        let index = recent.iter().position(|run| run.plan.token == token)?;
        let run = recent.remove(index)?;
        recent.push_front(run.clone());
        Some(run)
    }
}

impl FlowRun {
    pub(in crate::tasks) fn new(client: &Client, plan: Arc<Plan>) -> Self {
        Self { client: client.clone(), plan }
    }

    /// Returns `None` if the flow has ended, or has not started.
    pub(in crate::tasks) async fn load(
        client: &Client,
        token: &str,
    ) -> Result<Option<Self>, Error> {
        let folder = folder(client, token);
        let Some(head) = folder.kv.get(&folder.key(PLAN_NAME)).await? else { return Ok(None) };
        let Some(plan) = folder.load(&from_json(&head.value)?).await? else { return Ok(None) };
        let plan = Arc::new(from_json(plan.json.get().as_bytes())?);
        Ok(Some(Self::new(client, plan)))
    }

    /// Stores the plan. If an earlier one has its token, that holds.
    pub(in crate::tasks) async fn store(client: &Client, plan: Arc<Plan>) -> Result<Self, Error> {
        let folder = folder(client, &plan.token);
        let json = Value::plain(to_raw_value(&*plan).expect("a plan has a form in JSON"));
        let head = to_json(&folder.store(&json, INLINE_PLAN_BYTES_MAX).await?);

        if folder.kv.write(folder.put(PLAN_NAME, head).if_absent()).await?.is_some() {
            return Ok(Self::new(client, plan));
        }
        let earlier = Self::load(client, &plan.token).await?;
        earlier.ok_or_else(|| Error::new(ErrorKind::Unknown, "a flow with this ID is just ending"))
    }

    /// Returns the key that has the token of the flow with this ID, while that drops duplicates.
    pub(in crate::tasks) fn id_key(id: &str) -> String {
        format!("althing/task-flows/{id}")
    }

    pub(in crate::tasks) fn missing_plan_error() -> Error {
        Error::new(ErrorKind::Lost, "the plan of its flow has expired, or was deleted")
    }

    /// Returns the node that a message names.
    pub(in crate::tasks) fn step_node(&self, index: usize) -> Result<&Node, Error> {
        let node = self.plan.nodes.get(index).filter(|node| node.step().is_some());
        node.ok_or_else(|| Error::new(ErrorKind::Lost, "the plan of its flow has no such step"))
    }

    /// Returns the messages of the first stage.
    pub(in crate::tasks) async fn begin(&self) -> Result<Vec<Parcel>, Error> {
        self.advance((self.plan.first, None), None, None).await
    }

    /// Stores the record, once the messages of [`Self::begin`] are sent.
    pub(in crate::tasks) async fn confirm(&self) -> Result<(), Error> {
        Records::new(&self.client).create(&self.plan.token, &self.plan.new_record()).await
    }

    /// Returns the messages that follow the step with this index.
    pub(in crate::tasks) async fn pass_on(
        &self,
        step: usize,
        result: &Value,
        joins: Option<&Joins>,
    ) -> Result<Vec<Parcel>, Error> {
        let node = &self.plan.nodes[step];
        // A batch of members asks that once.
        if node.joined_member().is_none() && !self.goes_on(&[step]).await? {
            return Ok(Vec::new());
        }

        let output = match node.is_result_used {
            true => {
                Some(Output::Value(self.folder().store(result, INLINE_RESULT_BYTES_MAX).await?))
            }
            false => None,
        };
        self.advance((node.next, output), Some(step), joins).await
    }

    /// Records that a step is dead or has expired, and returns the message of the callback.
    pub(in crate::tasks) async fn fail(&self, stop: &Stop) -> Result<Vec<Parcel>, Error> {
        let note_stop = |record: &mut Record| {
            // A replay can end a failure, and an expired step is then the only cause that is left.
            let is_news = match &record.ending {
                Some(Ending::Failed(first)) => stop.is_expiry && !first.is_expiry,
                _ => true,
            };
            if is_news {
                record.end(Ending::Failed(stop.clone()));
            }
            is_news
        };
        match self.update(&note_stop).await?.ending {
            Some(Ending::Failed(first)) => {
                Ok(Vec::from_iter(self.plan.failure_parcel(&first.error.reason)?))
            }
            _ => Ok(Vec::new()),
        }
    }

    /// Returns false if the flow is done or cancelled. A failure of these steps is over.
    pub(super) async fn goes_on(&self, done_steps: &[usize]) -> Result<bool, Error> {
        let reopen = |record: &mut Record| {
            let Some(Ending::Failed(Stop { step: Some(step), .. })) = record.ending else {
                return false;
            };
            let is_replayed = done_steps.contains(&step);
            if is_replayed {
                record.reopen();
            }
            is_replayed
        };
        let record = self.update(&reopen).await?;
        if record.is_final() {
            // The worker that has ended it can have crashed before this.
            delete_data(&self.client, &self.plan.token).await?;
        }
        Ok(!record.is_final())
    }

    pub(in crate::tasks) async fn update(
        &self,
        change: &(dyn Fn(&mut Record) -> bool + Sync),
    ) -> Result<Record, Error> {
        Records::new(&self.client).update(&self.plan.token, &self.plan.new_record(), change).await
    }

    /// Reads the result of a node.
    pub(in crate::tasks) fn read<'a>(
        &'a self,
        output: &'a Output,
    ) -> BoxFuture<'a, Result<Value, Error>> {
        let read = async move {
            let group = match output {
                Output::Group(group) => *group,
                Output::Value(stored) => {
                    let message = "the result of a step has expired, or was deleted";
                    let value = self.folder().load(stored).await?;
                    return value.ok_or_else(|| Error::new(ErrorKind::Lost, message));
                }
            };

            let mut values = Vec::new();
            for output in joins::read_outputs(self, group).await? {
                values.push(self.read(&output).await?);
            }
            Ok(Value::list(values))
        };
        read.boxed()
    }

    /// Deletes the plan and the results of the steps.
    pub(in crate::tasks) async fn delete_data(&self) -> Result<(), Error> {
        delete_data(&self.client, &self.plan.token).await
    }

    pub(super) fn folder(&self) -> Folder {
        folder(&self.client, &self.plan.token)
    }

    async fn advance(
        &self,
        first: (Next, Option<Output>),
        step: Option<usize>,
        joins: Option<&Joins>,
    ) -> Result<Vec<Parcel>, Error> {
        let mut parcels = Vec::new();
        let mut ways = vec![first];
        while let Some((next, output)) = ways.pop() {
            let after_group =
                |group: usize| (self.plan.nodes[group].next, Some(Output::Group(group)));
            match next {
                Next::Node(index) => match &self.plan.nodes[index].kind {
                    Kind::Step(step) => parcels.push(self.plan.parcel(index, step, output)),
                    Kind::Group(members) if members.is_empty() => ways.push(after_group(index)),
                    Kind::Group(members) => {
                        ways.extend(members.iter().rev().map(|start| (*start, output.clone())));
                    }
                },
                Next::Join { group, member: index } => {
                    let output = output.filter(|_| self.plan.nodes[group].is_result_used);
                    let member = Member { run: self.clone(), group, index, output, step };
                    let is_complete = match joins {
                        Some(joins) => joins.add(member).await?,
                        None => joins::add_alone(member).await?,
                    };
                    ways.extend(is_complete.then(|| after_group(group)));
                }
                Next::End => self.finish(output).await?,
            }
        }
        Ok(parcels)
    }

    async fn finish(&self, output: Option<Output>) -> Result<(), Error> {
        let records = Records::new(&self.client);
        let result: Option<Stored> = match (self.plan.keep, output) {
            // The record can outlast the result, so that is never inline.
            (Some(keep), Some(output)) => match self.read(&output).await {
                Ok(value) => Some(records.results(keep).store(&value, 0).await?),
                // Another worker has finished the flow meanwhile.
                Err(error) if error.is_lost() && !self.goes_on(&[]).await? => return Ok(()),
                Err(error) => return Err(error),
            },
            _ => None,
        };

        let end = |record: &mut Record| {
            record.end(Ending::Done(result.clone()));
            true
        };
        self.update(&end).await?;
        self.delete_data().await
    }
}

async fn delete_data(client: &Client, token: &str) -> Result<(), Error> {
    const PAGE_SIZE: usize = 1000;

    let Folder { kv, prefix, .. } = folder(client, token);
    loop {
        let keys = kv.list_keys(&Page::new(&prefix, PAGE_SIZE)).await?;
        for listed in &keys {
            kv.delete(&listed.key).await?;
        }
        if keys.len() < PAGE_SIZE {
            return Ok(());
        }
    }
}

fn folder(client: &Client, token: &str) -> Folder {
    let prefix = format!("althing/task-plans/{token}/");
    Folder { kv: client.kv(), prefix, ttl: OPEN_FLOW_TIME }
}
