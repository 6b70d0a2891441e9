//! Finishes the flows of format 1, and reads the results of that format.
//!
//! Such a message has all later stages in its `sequel`. The members of a group each set their bit
//! in one key, and whoever finds all bits set goes on.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_client::Client;
use althing_client::kv::Write;
use althing_engine_api::backoff::pause_after_conflicts;
use althing_engine_api::{Error, ErrorKind};
use althing_work::queue::Message;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::to_raw_value;

use super::envelope::Envelope;
use super::flow::{Parcel, send_parcels};
use super::record::AttemptError;
use super::stored::{from_json, unreadable_error};
use super::value::Value;

/// How long the finished members of a group wait for the others.
const GROUP_TIME: Duration = Duration::from_hours(30 * 24);
/// How long a finished group is remembered.
const FINISHED_TIME: Duration = Duration::from_hours(24);
const FINISHED: &[u8] = b"finished";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Sequel {
    /// That of the flow, or of a single task.
    id: String,
    rest: Vec<Stage>,
    /// The seconds for which the last result is stored.
    keep: Option<f64>,
    /// What follows the group that this chain is a member of, its position, and the size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    group: Option<Box<(Self, usize, usize)>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Stage {
    Group(Vec<Vec<Self>>),
    Step(Step),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Step {
    task: String,
    queue: String,
    /// The encoded list of the arguments without and with a name.
    arguments: String,
    takes_input: bool,
    options: Options,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Options {
    key: Option<String>,
    headers: BTreeMap<String, String>,
    delay: f64,
    expires: Option<f64>,
}

/// Returns what is stored under `TASK/ID`, or under a token.
pub(super) async fn read_result(
    client: &Client,
    name: &str,
) -> Result<Option<Result<Value, AttemptError>>, Error> {
    let Some(entry) = client.kv().get(&result_key(name)).await? else { return Ok(None) };
    let fields = Value::decode(&entry.value).and_then(|outcome| outcome.fields());
    let mut fields = BTreeMap::from_iter(fields.map_err(unreadable_error)?);
    if let Some(value) = fields.remove("value") {
        return Ok(Some(Ok(value)));
    }

    let text = |name| from_json::<String>(fields.get(name)?.json.get().as_bytes()).ok();
    let detail = text("traceback").filter(|detail| !detail.is_empty());
    Ok(Some(Err(AttemptError::new(&text("reason").unwrap_or_default(), detail.as_deref()))))
}

impl Sequel {
    pub(super) const fn is_of_single_task(&self) -> bool {
        self.rest.is_empty() && self.group.is_none()
    }

    pub(super) fn needs_result(&self) -> bool {
        match (self.rest.first(), &self.group) {
            (Some(stage), _) => stage.takes_input(),
            (None, Some(group)) => group.0.needs_result(),
            (None, None) => self.keep().is_some(),
        }
    }

    /// Passes on the result of a task.
    pub(super) fn advance<'a>(
        &'a self,
        client: &'a Client,
        result: &'a Value,
    ) -> BoxFuture<'a, Result<(), Error>> {
        let advance = async move {
            let cancellation = format!("althing/task-cancellations/{}", self.outermost().id);
            if !self.is_of_single_task() && client.kv().get(&cancellation).await?.is_some() {
                return Ok(());
            }

            let mut parcels = Vec::new();
            let mut chains = vec![(self.clone(), result.clone())];
            while let Some((mut chain, result)) = chains.pop() {
                if chain.rest.is_empty() {
                    chain.end_chain(client, result).await?;
                    continue;
                }

                let stage = chain.rest.remove(0);
                let id = format!("{}.{}", chain.id, chain.rest.len());
                match stage {
                    Stage::Step(step) => parcels.push(step.to_parcel(id, &chain, result)?),
                    Stage::Group(members) if members.is_empty() => {
                        chains.push((chain, Value::list(Vec::new())));
                    }
                    Stage::Group(members) => {
                        let size = members.len();
                        for (index, rest) in members.into_iter().enumerate().rev() {
                            let id = format!("{id}.{index}");
                            let group = Some((chain.clone(), index, size).into());
                            chains.push((Self { id, rest, keep: None, group }, result.clone()));
                        }
                    }
                }
            }
            send_parcels(client, &parcels).await
        };
        advance.boxed()
    }

    pub(super) async fn fail(&self, client: &Client, error: &AttemptError) -> Result<(), Error> {
        let detail = error.detail.as_deref().unwrap_or_default();
        let outcome = json!({ "reason": error.reason, "traceback": detail });
        self.outermost().store(client, outcome.to_string()).await
    }

    async fn end_chain(&self, client: &Client, result: Value) -> Result<(), Error> {
        match self.group.as_deref() {
            Some((after, index, size)) => after.join(client, (*index, *size), result).await,
            None => {
                self.store(client, Value::object(vec![("value".into(), result)]).encode()).await
            }
        }
    }

    async fn store(&self, client: &Client, outcome: String) -> Result<(), Error> {
        let Some(keep) = self.keep() else { return Ok(()) };
        client.kv().write(Write::put(result_key(&self.id), outcome).ttl(keep)).await.map(drop)
    }

    /// Adds a member to the group that this sequel follows.
    async fn join(
        &self,
        client: &Client,
        member @ (index, size): (usize, usize),
        result: Value,
    ) -> Result<(), Error> {
        if self.is_of_single_task() && self.keep().is_none() {
            return Ok(());
        }
        let kv = client.kv();
        let tally = format!("althing/task-groups/{}.{}", self.id, self.rest.len());

        if self.needs_result() {
            let write = Write::put(format!("{tally}/{index:08}"), result.encode());
            kv.write(write.ttl(GROUP_TIME)).await?;
        }
        if !completes(client, &tally, member).await? {
            return Ok(());
        }

        let parts = kv.list(&format!("{tally}/")).await?;
        if self.needs_result() && parts.len() < size {
            let message = "some results of the group have expired, or were deleted";
            let is_lost = completes(client, &tally, member).await?;
            return if is_lost { Err(Error::new(ErrorKind::Lost, message)) } else { Ok(()) };
        }
        let results = parts.iter().map(|part| Value::decode(&part.value));
        let results = results.collect::<Result<_, _>>().map_err(unreadable_error)?;
        self.advance(client, &Value::list(results)).await?;

        kv.write(Write::put(&tally, FINISHED).ttl(FINISHED_TIME)).await?;
        for part in parts {
            kv.delete(&part.key).await?;
        }
        Ok(())
    }

    fn outermost(&self) -> &Self {
        self.group.as_ref().map_or(self, |group| group.0.outermost())
    }

    fn keep(&self) -> Option<Duration> {
        self.keep.map(seconds).filter(|keep| !keep.is_zero())
    }
}

impl Stage {
    fn takes_input(&self) -> bool {
        match self {
            Self::Step(step) => step.takes_input,
            Self::Group(members) => {
                members.iter().any(|member| member.first().is_none_or(Self::takes_input))
            }
        }
    }
}

impl Step {
    fn to_parcel(&self, id: String, after: &Sequel, input: Value) -> Result<Parcel, Error> {
        let body = self.to_body(after, input).map_err(unreadable_error)?;
        let Options { key, headers, delay, expires } = self.options.clone();

        let mut message = Message::new(body).id(id).delay(seconds(delay));
        (message.key, message.headers) = (key, headers);
        let message = expires.map(seconds).into_iter().fold(message, Message::expires_in);
        Ok(Parcel { queue: self.queue.clone(), message })
    }

    fn to_body(&self, after: &Sequel, input: Value) -> serde_json::Result<Vec<u8>> {
        let mut arguments = Value::decode(self.arguments.as_bytes())?.items()?.into_iter();
        let own = arguments.next().unwrap_or_default().items()?;
        let kwargs = arguments.next().unwrap_or_default();
        let args = Value::list(self.takes_input.then_some(input).into_iter().chain(own).collect());

        let mut envelope = Envelope::new(&self.task, &args, &kwargs);
        envelope.sequel = Some(to_raw_value(after)?);
        Ok(envelope.to_body())
    }
}

/// Marks a member as finished. Returns whether all are, and the next stage may be unsent.
///
/// The tally is a hexadecimal number, whose lowest bit is that of the first member.
async fn completes(
    client: &Client,
    tally: &str,
    (index, size): (usize, usize),
) -> Result<bool, Error> {
    let mut conflicts = 0;
    // Each conflict is another member's success.
    loop {
        let entry = client.kv().get(tally).await?;
        let stored = entry.as_ref().map_or(&[][..], |entry| &entry.value);
        if stored == FINISHED {
            return Ok(false);
        }

        let value = |digit: &u8| char::from(*digit).to_digit(16).unwrap_or_default();
        let mut digits = Vec::from_iter(stored.iter().rev().map(value));
        digits.resize(digits.len().max(index / 4 + 1), 0);
        digits[index / 4] |= 1 << (index % 4);

        let text = String::from_iter(digits.iter().rev().map(|digit| format!("{digit:x}")));
        let write = Write::put(tally, text).ttl(GROUP_TIME);
        let write = match entry {
            Some(entry) => write.if_revision(entry.revision),
            None => write.if_absent(),
        };
        if client.kv().write(write).await?.is_some() {
            return Ok(
                digits.iter().map(|digit| digit.count_ones() as usize).sum::<usize>() == size
            );
        }
        pause_after_conflicts(conflicts).await;
        conflicts += 1;
    }
}

fn result_key(name: &str) -> String {
    format!("althing/task-results/{name}")
}

fn seconds(count: f64) -> Duration {
    Duration::try_from_secs_f64(count).unwrap_or_default()
}
