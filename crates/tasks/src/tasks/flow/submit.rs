//! Starts a flow, directly or through the outbox.

use std::sync::Arc;
use std::time::Duration;

use althing_client::kv::Write;
use althing_client::{AsClient, Client, logging};
use althing_engine_api::{Error, ErrorKind};
use althing_macros::compile_once;
use althing_work::queue::{GroupName, Message, Queue, check_message};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::plan::Plan;
use super::{Flow, FlowRun, Parcel, send_parcels};
use crate::tasks::envelope::Envelope;
use crate::tasks::record::{Record, Records, new_token};
use crate::tasks::stored::to_json;
use crate::tasks::tracking::{State, Submitted, Tracker};
use crate::tasks::value::Value;

/// A larger plan fits no message, so it goes to the engine before its transaction commits.
const START_BYTES_MAX: usize = 512 << 10;
/// A round fails only if another flow has just taken the ID.
const ID_ROUNDS_MAX: u32 = 5;
const NOTICE_WAIT: Duration = Duration::from_millis(250);

/// The part of the message from which a worker starts the flow of a transaction.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::tasks) struct FlowStart {
    pub(in crate::tasks) token: String,
    pub(in crate::tasks) id: String,
    /// `None` if the engine has it.
    plan: Option<Plan>,
}

/// A flow that starts once its parcels are stored.
#[derive(Debug)]
pub struct PreparedFlow {
    /// Its first messages.
    pub parcels: Vec<Parcel>,
    /// Follows it.
    pub tracker: Tracker,
    /// `None` if a worker or an earlier submission stores the record.
    run: Option<FlowRun>,
}

impl Flow {
    /// Stores the plan, and sends the first stage. A dead step stops the flow until it is replayed.
    ///
    /// # Errors
    /// The flow has no step, its first stage takes an input, or a step is invalid. The engine has
    /// no keys, or fails the request.
    pub async fn submit(self, althing: &impl AsClient) -> Result<Submitted, Error> {
        self.submit_to(althing.as_client()).await
    }

    #[compile_once]
    async fn submit_to(self, client: &Client) -> Result<Submitted, Error> {
        let prepared = self.prepare(client, false).await?;
        send_parcels(client, &prepared.parcels).await?;
        prepared.confirm().await;
        Ok(Submitted::new(client, prepared.tracker))
    }

    /// Does all that comes before the first message. For a transaction, it waits for a write
    /// only with a very large plan, because SQLite has only one writer.
    #[doc(hidden)]
    #[compile_once]
    pub async fn prepare(
        self,
        client: &Client,
        is_for_transaction: bool,
    ) -> Result<PreparedFlow, Error> {
        self.prepare_as(new_token(), client, is_for_transaction).await
    }

    /// Returns the IDs that its steps have under this token, in their order, and last that of its
    /// callback for a failure.
    #[doc(hidden)]
    pub fn message_ids(self, token: String) -> Result<Vec<String>, Error> {
        let plan = Plan::new(self, token)?;
        let steps = plan.steps().map(|(node, _)| plan.message_id(node));
        Ok(steps.chain([plan.failure_id()]).collect())
    }

    /// Like [`Self::prepare`]. `token` must be random.
    #[doc(hidden)]
    #[compile_once]
    pub async fn prepare_as(
        self,
        token: String,
        client: &Client,
        is_for_transaction: bool,
    ) -> Result<PreparedFlow, Error> {
        let plan = Plan::new(self, token)?;
        Message::validate_id(&plan.id)?;
        check_steps(client, &plan).await?;
        if !is_for_transaction {
            return PreparedFlow::new(client, plan).await;
        }

        let token = plan.token.clone();
        let (id, retention) = (plan.id.clone(), plan.retention);
        let start = FlowStart::parcel(client, plan).await?;
        if id != token {
            let notice = Write::put(FlowStart::notice_key(&id, &token), &start.queue);
            let kv = client.kv();
            // On the transaction's own SQLite file, this write goes through only after the commit.
            let writing = althing_spawn::task(async move { kv.write(notice.ttl(retention)).await });
            let _ = timeout(NOTICE_WAIT, writing).await;
        }

        let tracker = Tracker::of_start(&token, &id, &start.queue);
        Ok(PreparedFlow { parcels: vec![start], tracker, run: None })
    }
}

impl FlowStart {
    /// Returns the ID of its message.
    pub(in crate::tasks) fn message_id(token: &str) -> String {
        format!("{token}.start")
    }

    /// Returns the key of its message, by which a look finds it in the outbox.
    pub(in crate::tasks) fn message_key(id: &str) -> String {
        let key = format!("althing-flow:{id}");
        key[..key.floor_char_boundary(Message::NAME_BYTES_MAX)].to_owned()
    }

    /// Returns the key that has the queue of a start. By that, a look finds a start that waits in
    /// its queue, and takes no earlier flow with the ID for it.
    pub(in crate::tasks) fn notice_key(id: &str, token: &str) -> String {
        format!("althing/task-flow-starts/{}:{id}/{token}", id.len())
    }

    /// Does what a direct submission does. It can be repeated.
    pub(in crate::tasks) async fn run(self, client: &Client) -> Result<(), Error> {
        let records = Records::new(client);
        if records.read(&self.token).await?.is_some() {
            return Ok(());
        }

        let (plan, stored) = match self.plan {
            Some(plan) => (plan, None),
            None => {
                let run = FlowRun::load(client, &self.token).await?;
                let run = run.ok_or_else(FlowRun::missing_plan_error)?;
                (Plan::clone(&run.plan), Some(run))
            }
        };
        let prepared = PreparedFlow::new(client, plan).await?;
        send_parcels(client, &prepared.parcels).await?;
        if let Some(run) = &prepared.run {
            run.confirm().await?;
        }

        let holder = prepared.tracker.id();
        if holder != self.token {
            records.create(&self.token, &Record::of_duplicate(&self.token, holder)).await?;
            if let Some(stored) = stored {
                stored.delete_data().await?;
            }
        }
        client.kv().delete(&Self::notice_key(&self.id, &self.token)).await
    }

    /// Returns the message for the queue of the first step.
    async fn parcel(client: &Client, plan: Plan) -> Result<Parcel, Error> {
        let (_, first) = plan.steps().next().expect("a plan has a step");
        let queue = first.queue.clone();
        let mut start = Self { token: plan.token.clone(), id: plan.id.clone(), plan: None };
        let message = Message::default().id(Self::message_id(&start.token));
        let mut message = message.key(Self::message_key(&start.id));

        if to_json(&plan).len() > START_BYTES_MAX {
            FlowRun::store(client, plan.into()).await?;
        } else {
            start.plan = Some(plan);
        }

        let (args, kwargs) = (Value::list(Vec::new()), Value::object(Vec::new()));
        let mut envelope = Envelope::new("the start of a flow", &args, &kwargs);
        envelope.start = Some(start.into());
        message.body = envelope.to_body();
        Ok(Parcel { queue, message })
    }
}

impl PreparedFlow {
    /// An earlier flow with its ID takes its place. If that lacks its record, its sender can have
    /// failed, so its first stage is sent again.
    async fn new(client: &Client, mut plan: Plan) -> Result<Self, Error> {
        let has_id = plan.id != plan.token;
        if has_id {
            plan.token = take_id(client, &plan).await?;
        }
        let tracker = Tracker::of_flow(&plan.token);
        if has_id && Records::new(client).read(&plan.token).await?.is_some() {
            return Ok(Self { parcels: Vec::new(), tracker, run: None });
        }

        let run = FlowRun::store(client, Arc::new(plan)).await?;
        Ok(Self { parcels: run.begin().await?, tracker, run: Some(run) })
    }

    /// Call it after the parcels are stored.
    #[compile_once]
    pub async fn confirm(&self) {
        // The flow runs without it, and the worker that ends the flow stores it too.
        if let Some(run) = &self.run
            && let Err(error) = run.confirm().await
        {
            logging::warn!(%error, "a flow is sent, but its record is not stored");
        }
    }
}

/// Refuses now what would otherwise stop the flow halfway.
async fn check_steps(client: &Client, plan: &Plan) -> Result<(), Error> {
    for (index, step) in plan.steps() {
        GroupName::new(&step.queue, GroupName::DEFAULT)?;
        let message = plan.parcel(index, step, None).message;
        check_message(Queue::new(client, &step.queue).guarantees().await?, &message)?;
    }
    Ok(())
}

/// Returns the token of the flow that has the plan's ID from now on.
async fn take_id(client: &Client, plan: &Plan) -> Result<String, Error> {
    let key = FlowRun::id_key(&plan.id);
    for _ in 0..ID_ROUNDS_MAX {
        let write = Write::put(&key, &plan.token).ttl(plan.retention);
        let write = match client.kv().get(&key).await? {
            None => write.if_absent(),
            Some(entry) => {
                let holder = String::from_utf8_lossy(&entry.value).into_owned();
                // As with a task, these two ends free the ID.
                let state = Tracker::of_flow(&holder).status(client).await?.state;
                if holder == plan.token || !matches!(state, State::Cancelled | State::Expired) {
                    return Ok(holder);
                }
                write.if_revision(entry.revision)
            }
        };
        if client.kv().write(write).await?.is_some() {
            return Ok(plan.token.clone());
        }
    }
    Err(Error::new(ErrorKind::Busy, "other flows keep taking this ID"))
}
