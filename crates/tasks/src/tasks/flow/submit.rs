//! Starts a flow, directly or through the outbox.

use std::sync::Arc;

use althing_client::kv::Write;
use althing_client::{AsClient, Client, logging};
use althing_engine_api::{Error, ErrorKind};
use althing_macros::compile_once;
use althing_work::queue::{GroupName, Message, Queue, check_message};

use super::plan::Plan;
use super::{Flow, FlowRun, Parcel, send_parcels};
use crate::tasks::envelope::Envelope;
use crate::tasks::record::{Records, new_token};
use crate::tasks::tracking::{Submitted, Tracker};
use crate::tasks::value::Value;

/// A larger plan fits no message, so it goes to the engine before its transaction commits.
const START_BYTES_MAX: usize = 512 << 10;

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

    /// Does all that comes before the first message. For a transaction, it writes to the engine
    /// only if the flow has an ID or a very large plan, because SQLite has only one writer.
    #[doc(hidden)]
    #[compile_once]
    pub async fn prepare(
        self,
        client: &Client,
        is_for_transaction: bool,
    ) -> Result<PreparedFlow, Error> {
        let id = self.id.clone();
        let retention = self.retention;
        let mut plan = Plan::new(self, new_token())?;
        check_steps(client, &plan).await?;

        if let Some(id) = id {
            Message::validate_id(&id)?;
            plan.token = token_for(client, &id, plan.token, retention).await?;
            if Records::new(client).read(&plan.token).await?.is_some() {
                let tracker = Tracker::of_flow(&plan.token, None);
                return Ok(PreparedFlow { parcels: Vec::new(), tracker, run: None });
            }
        }

        let token = plan.token.clone();
        if is_for_transaction {
            let (start, unsent) = start_parcel(plan);
            let tracker = Tracker::of_flow(&token, Some(&start.queue));
            let parcels = match unsent {
                Some(plan) => FlowRun::store(client, plan.into()).await?.begin().await?,
                None => vec![start],
            };
            return Ok(PreparedFlow { parcels, tracker, run: None });
        }

        let run = FlowRun::store(client, Arc::new(plan)).await?;
        let tracker = Tracker::of_flow(&token, None);
        Ok(PreparedFlow { parcels: run.begin().await?, tracker, run: Some(run) })
    }
}

impl PreparedFlow {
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

/// Returns the token of the flow that has had this ID within the retention, or else `new`.
async fn token_for(
    client: &Client,
    id: &str,
    new: String,
    retention: std::time::Duration,
) -> Result<String, Error> {
    let key = format!("althing/task-flows/{id}");
    if client.kv().write(Write::put(&key, &new).ttl(retention).if_absent()).await?.is_some() {
        return Ok(new);
    }

    let earlier = client.kv().get(&key).await?;
    let earlier = earlier.ok_or_else(|| {
        Error::new(ErrorKind::Busy, "the ID of the flow is just expiring").with_hint("submit again")
    })?;
    Ok(String::from_utf8_lossy(&earlier.value).into_owned())
}

/// Returns the message from which a worker starts the flow, and the plan if that is too large.
fn start_parcel(plan: Plan) -> (Parcel, Option<Plan>) {
    let (_, first) = plan.steps().next().expect("a plan has a step");
    let queue = first.queue.clone();
    let id = Tracker::start_id(&plan.token);

    let (args, kwargs) = (Value::list(Vec::new()), Value::object(Vec::new()));
    let mut envelope = Envelope::new("the start of a flow", &args, &kwargs);
    envelope.hide_from_older_workers();
    envelope.start = Some(plan.into());

    let message = Message::new(envelope.to_body()).id(id);
    let unsent = envelope.start.filter(|_| message.size() > START_BYTES_MAX).map(|plan| *plan);
    (Parcel { queue, message }, unsent)
}
