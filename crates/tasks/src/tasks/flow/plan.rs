//! The stored plan of a flow, and the messages of its steps.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_engine_api::{Error, ErrorKind};
use althing_work::queue::Message;
use serde::{Deserialize, Serialize};

use super::{Flow, Parcel, Stage};
use crate::tasks::envelope::{Envelope, no_task_error, with_input};
use crate::tasks::record::{Record, Time};
use crate::tasks::stored::Stored;
use crate::tasks::value::Value;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::tasks) struct Plan {
    pub(in crate::tasks) token: String,
    /// That which its sender has given it, or else the token.
    pub(super) id: String,
    /// How long that ID drops duplicates.
    pub(super) retention: Duration,
    sent: Time,
    pub(in crate::tasks) keep: Option<Duration>,
    /// Each comes before all nodes that it waits for.
    pub(in crate::tasks) nodes: Vec<Node>,
    pub(in crate::tasks) first: Next,
    on_failure: Option<Step>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::tasks) struct Node {
    /// Follows the token in the ID of its message.
    place: String,
    pub(in crate::tasks) kind: Kind,
    pub(in crate::tasks) next: Next,
    /// Whether a later step or the caller reads its result.
    pub(in crate::tasks) is_result_used: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::tasks) enum Kind {
    Step(Box<Step>),
    /// Has the start of each member.
    Group(Vec<Next>),
}

/// What follows a node, by the index of another.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::tasks) enum Next {
    Node(usize),
    Join { group: usize, member: usize },
    End,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::tasks) struct Step {
    pub(in crate::tasks) task: String,
    pub(super) version: u32,
    pub(in crate::tasks) queue: String,
    /// Those without and with a name.
    pub(super) arguments: (Value, Value),
    pub(super) takes_input: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) key: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) headers: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Duration::is_zero")]
    pub(super) delay: Duration,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) expires_in: Option<Duration>,
}

/// What the message of a step knows of its flow.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::tasks) struct Position {
    /// The token.
    pub(in crate::tasks) flow: String,
    pub(in crate::tasks) node: usize,
    /// Its first argument, if it takes one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::tasks) input: Option<Output>,
}

/// The result of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::tasks) enum Output {
    Value(Stored),
    /// The list of what the members of the group with this index have stored.
    Group(usize),
}

impl Plan {
    pub(super) fn new(flow: Flow, token: String) -> Result<Self, Error> {
        let Flow { stages, id, keep, on_failure, retention } = flow;
        let mut plan = Self {
            id: id.unwrap_or_else(|| token.clone()),
            token,
            retention,
            sent: Time::now(),
            keep,
            nodes: Vec::new(),
            first: Next::End,
            on_failure: on_failure.map(|callback| callback.0).transpose()?,
        };
        let (first, takes_input) = plan.add_chain(stages?, "", (Next::End, keep.is_some()));
        plan.first = first;

        let invalid = |message, hint| Err(Error::new(ErrorKind::Input, message).with_hint(hint));
        if plan.steps().next().is_none() {
            return invalid("the flow has no step", "check for an empty group first");
        }
        if takes_input {
            return invalid("the first stage gets no result", "write `call` instead of `step`");
        }
        Ok(plan)
    }

    /// Returns the indexes and the steps, each after those that it waits for.
    pub(in crate::tasks) fn steps(&self) -> impl Iterator<Item = (usize, &Step)> {
        self.nodes.iter().enumerate().rev().filter_map(|(index, node)| Some((index, node.step()?)))
    }

    pub(in crate::tasks) fn message_id(&self, node: usize) -> String {
        format!("{}{}", self.token, self.nodes[node].place)
    }

    pub(super) fn failure_id(&self) -> String {
        format!("{}.failure", self.token)
    }

    pub(in crate::tasks) fn new_record(&self) -> Record {
        // Without the record, a duplicate would start the flow again.
        let keep = self.keep.unwrap_or_default().max(self.retention);
        Record { id: self.id.clone(), keep, sent: self.sent, ..Record::default() }
    }

    /// Returns the message of the step with this index.
    pub(super) fn parcel(&self, node: usize, step: &Step, input: Option<Output>) -> Parcel {
        let (args, kwargs) = &step.arguments;
        let mut envelope = Envelope::new(&step.task, args, kwargs);
        envelope.require_version(step.version);

        let input = input.filter(|_| step.takes_input);
        envelope.step = Some(Position { flow: self.token.clone(), node, input }.into());
        step.parcel(envelope.to_body(), self.message_id(node))
    }

    /// Returns the message of the callback for a failure, which is a plain task.
    pub(super) fn failure_parcel(&self, reason: &str) -> Result<Option<Parcel>, Error> {
        let Some(step @ Step { task, arguments, .. }) = &self.on_failure else { return Ok(None) };
        let call = match step.takes_input {
            true => with_input(task, Value::text(reason), arguments).map_err(no_task_error)?,
            false => Envelope::new(task, &arguments.0, &arguments.1).to_body(),
        };

        let mut envelope = Envelope::parse(&call).map_err(no_task_error)?;
        envelope.require_version(step.version);
        Ok(Some(step.parcel(envelope.to_body(), self.failure_id())))
    }

    /// Adds the stages from the last. Returns the start of the chain, and whether it reads its
    /// input. The last argument has the same for what follows the chain.
    fn add_chain(&mut self, stages: Vec<Stage>, place: &str, after: (Next, bool)) -> (Next, bool) {
        let (mut next, mut is_result_used) = after;
        for (later_stages, stage) in stages.into_iter().rev().enumerate() {
            let index = self.nodes.len();
            let place = format!("{place}.{later_stages}");
            let kind = Kind::Group(Vec::new());
            self.nodes.push(Node { place: place.clone(), kind, next, is_result_used });

            let (kind, takes_input) = match stage {
                Stage::Step(step) => (Kind::Step(step.clone()), step.takes_input),
                Stage::Group(members) => self.add_members(members, index, &place),
            };
            self.nodes[index].kind = kind;
            (next, is_result_used) = (Next::Node(index), takes_input);
        }
        (next, is_result_used)
    }

    fn add_members(&mut self, members: Vec<Vec<Stage>>, group: usize, place: &str) -> (Kind, bool) {
        let mut starts = Vec::new();
        let mut takes_input = false;
        for (member, stages) in members.into_iter().enumerate().rev() {
            let after = (Next::Join { group, member }, self.nodes[group].is_result_used);
            let (start, reads_input) = self.add_chain(stages, &format!("{place}.{member}"), after);
            starts.push(start);
            takes_input |= reads_input;
        }

        starts.reverse();
        (Kind::Group(starts), takes_input)
    }
}

impl Node {
    pub(in crate::tasks) fn step(&self) -> Option<&Step> {
        if let Kind::Step(step) = &self.kind { Some(step) } else { None }
    }

    /// Returns the group and the member whose chain it ends, if it does.
    pub(in crate::tasks) const fn joined_member(&self) -> Option<(usize, usize)> {
        let Next::Join { group, member } = self.next else { return None };
        Some((group, member))
    }

    /// Returns the start of each member, if it is a group.
    pub(in crate::tasks) fn members(&self) -> &[Next] {
        if let Kind::Group(members) = &self.kind { members } else { &[] }
    }
}

impl Step {
    fn parcel(&self, body: Vec<u8>, id: String) -> Parcel {
        let mut message = Message::new(body).id(id).delay(self.delay);
        (message.key, message.headers) = (self.key.clone(), self.headers.clone());
        let message = self.expires_in.into_iter().fold(message, Message::expires_in);
        Parcel { queue: self.queue.clone(), message }
    }
}
