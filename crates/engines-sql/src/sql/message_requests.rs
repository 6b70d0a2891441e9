//! The calls of the routines of message queues.

use std::mem::take;
use std::time::Duration;

use althing_engine_api::queue::{
    GroupName, Listing, Message, Outcome, Pace, Purge, REPLACED_RETENTION, Receipt, SCHEDULED_MAX,
    Stage,
};
use althing_engine_api::support::cursor::Cursor;

use super::{Value, microseconds};

pub(crate) const TOO_EARLY: i64 = -1;

/// One call, which is one transaction. Each variant names the rows that it returns.
#[derive(Clone, Debug)]
pub(crate) enum Request {
    /// The queue and the name of each group.
    Names,
    /// Deletes some rows of a detached group. No row if there is no such group.
    Sweep,
    Create(GroupName),
    /// The number of messages that were duplicates in every group. `repeated` counts those that the
    /// caller has left out, because their ID is twice in the batch.
    Send {
        queue: String,
        messages: Vec<Message>,
        repeated: u64,
    },
    /// The number of deleted messages, which those with these IDs replace. Each ID comes with its
    /// [`Message::delay_slack`].
    Replace {
        queue: String,
        ids: Vec<(String, Option<Duration>)>,
    },
    /// No row if the group does not exist.
    Group(GroupName, GroupRequest),
}

/// A call that concerns one existing group.
#[derive(Clone, Debug)]
pub(crate) enum GroupRequest {
    /// Clears the group's queue name, so that a sweep deletes the group.
    Detach,
    /// The totals, the leased and the delayed messages, and the age of the oldest. It counts up to
    /// `limit` delayed messages. If there are that many, it adds as many of the ready ones.
    Counts {
        limit: u64,
    },
    /// The number of deleted messages whose retention has ended.
    Forget,
    /// The receipt, attempt and message of each delivery. A message that the claim has made dead
    /// has the token 0. Without any message, a database can return one row with the handle 0,
    /// whether a retention has ended, and the time until a delay or a lease ends. A claim that is
    /// too early returns one row with the handle [`TOO_EARLY`], a zero, and the time to its turn.
    Claim {
        limit: usize,
        lease: Duration,
        attempts_max: u32,
        running_max: Option<u32>,
        pace: Option<Pace>,
    },
    /// The receipts that are held.
    Renew {
        lease: Duration,
        receipts: Vec<Receipt>,
    },
    /// The receipts that were held.
    Settle {
        retention: Duration,
        outcomes: Vec<(Receipt, Outcome)>,
        /// Whether a retry costs an attempt.
        is_counted: bool,
    },
    /// The receipts that were held.
    Expire(Vec<Receipt>),
    /// Stores each encoded record after the headers of its message.
    RecordAttempts(Vec<(Receipt, String)>),
    /// One row if the message with this ID is unfinished.
    IsUnfinished(String),
    List {
        listing: Listing,
        after: u64,
        limit: usize,
    },
    /// The number of replayed messages, and the position of the last.
    Replay(Replay),
    /// The number of deleted messages, which are among those up to the position `last`.
    Purge {
        what: Purge,
        last: u64,
    },
    /// The position, time, attempts, message and reason of each message, and whether it is blocked.
    Peek {
        stage: Stage,
        after: Cursor,
        limit: usize,
    },
    /// Up to this many delayed messages that have had an attempt, as [`Self::Peek`] has them.
    Retries(usize),
    /// The message with this ID as [`Self::Peek`] has it, and then its stage or `done`.
    Find(String),
    /// The number of these delayed messages that are ready now.
    Hasten(Vec<Cursor>),
    /// The number of retries that are ready now, and the time before which they were claimed. That
    /// is this one, or the present if this is zero.
    HastenRetries(i64),
    /// The number of deleted messages with this ID.
    Cancel(String),
    /// The number of deleted messages, which are the dead ones among these positions.
    Discard(Vec<i64>),
    /// Whether the group is paused, its policy, the rest of a timed pause, and its totals.
    Control,
    /// One row.
    Pause(bool),
    /// One row.
    PauseFor(Duration),
    /// One row.
    SetPolicy(String),
}

/// The dead messages that one call replays.
#[derive(Clone, Debug)]
pub(crate) enum Replay {
    /// The ID is not empty.
    Id(String),
    /// Some messages after this position.
    After(i64),
}

impl Request {
    /// Returns the name and the arguments of the stored routine. The lists among the arguments come
    /// last, and have equal lengths.
    pub(crate) fn encode(self) -> (&'static str, Vec<Value>) {
        let (group, (routine, more)) = match self {
            Self::Names => return ("queue_names", Vec::new()),
            Self::Sweep => return ("queue_sweep", Vec::new()),
            Self::Send { queue, mut messages, repeated } => {
                let arguments = vec![
                    queue.into(),
                    signed(repeated).into(),
                    Value::Flag(
                        messages.iter().all(|it| it.chosen_id().is_none() && it.key.is_none()),
                    ),
                    Value::Numbers(messages.iter().map(|it| microseconds(it.delay)).collect()),
                    Value::Blobs(messages.iter_mut().map(|it| Some(take(&mut it.body))).collect()),
                    Value::Texts(messages.iter().map(|it| Some(it.encode_headers())).collect()),
                    Value::Texts(messages.iter_mut().map(|it| it.id.take()).collect()),
                    Value::Texts(messages.iter_mut().map(|it| it.key.take()).collect()),
                ];
                return ("queue_send", arguments);
            }
            Self::Replace { queue, ids } => {
                let encode =
                    |(id, slack): (_, Option<_>)| (Some(id), slack.map_or(-1, microseconds));
                let (ids, slacks) = ids.into_iter().map(encode).unzip();
                let retention = REPLACED_RETENTION.into();
                let arguments =
                    vec![queue.into(), retention, Value::Texts(ids), Value::Numbers(slacks)];
                return ("queue_replace_4", arguments);
            }
            Self::Create(group) => (group, ("queue_create", Vec::new())),
            Self::Group(group, request) => (group, request.encode()),
        };
        (routine, [group.queue().into(), group.group().into()].into_iter().chain(more).collect())
    }
}

impl GroupRequest {
    fn encode(self) -> (&'static str, Vec<Value>) {
        match self {
            Self::Detach => ("queue_detach", Vec::new()),
            Self::Counts { limit } => ("queue_counts_4", vec![signed(limit).into()]),
            Self::Forget => ("queue_forget", Vec::new()),
            Self::Claim { limit, lease, attempts_max, running_max, pace } => {
                let limits = [attempts_max, running_max.unwrap_or(0)].map(signed);
                let mut numbers = vec![signed(limit), microseconds(lease), limits[0], limits[1]];
                let pace = pace.map(|pace| [microseconds(pace.interval), pace.burst.into()]);
                numbers.extend(pace.unwrap_or_default());
                ("queue_take_4", numbers.into_iter().map(Value::from).collect())
            }
            Self::Expire(receipts) => ("queue_expire", encode_receipts(receipts.iter()).into()),
            Self::Renew { lease, receipts } => {
                ("queue_renew", with_receipts(lease, receipts.iter()))
            }
            Self::Settle { retention, outcomes, is_counted } => {
                let mut arguments = with_receipts(retention, outcomes.iter().map(|it| &it.0));
                arguments.extend(encode_outcomes(outcomes.into_iter().map(|it| it.1)));
                (if is_counted { "queue_settle" } else { "queue_postpone" }, arguments)
            }
            Self::RecordAttempts(records) => {
                let mut arguments = Vec::from(encode_receipts(records.iter().map(|it| &it.0)));
                arguments.push(Value::Texts(records.into_iter().map(|it| Some(it.1)).collect()));
                ("queue_record", arguments)
            }
            Self::IsUnfinished(id) => ("queue_unfinished", vec![id.into()]),
            Self::List { listing, after, limit } => {
                let listing = match listing {
                    Listing::Dead => "dead",
                    Listing::ResultsByPosition => "position",
                    Listing::ResultsByCompletion => "completion",
                };
                ("queue_list", vec![listing.into(), signed(after).into(), signed(limit).into()])
            }
            Self::Replay(Replay::Id(id)) => ("queue_replay", vec![id.into(), 0.into()]),
            Self::Replay(Replay::After(after)) => ("queue_replay", vec!["".into(), after.into()]),
            Self::Purge { what, last } => {
                ("queue_purge", vec![Value::Flag(what == Purge::Dead), signed(last).into()])
            }
            Self::Peek { stage, after, limit } => {
                // Caps the time, so that it stays within the databases' timestamp range.
                let numbers = [after.time.min(1 << 57), after.position, limit as u64];
                let numbers = numbers.map(|it| signed(it).into());
                ("queue_peek", std::iter::once(stage.name().into()).chain(numbers).collect())
            }
            Self::Retries(limit) => {
                ("queue_retries", vec![signed(SCHEDULED_MAX).into(), signed(limit).into()])
            }
            Self::Find(id) => ("queue_find", vec![id.into()]),
            Self::Hasten(cursors) => {
                let (times, positions) =
                    cursors.iter().map(|it| (signed(it.time), signed(it.position))).unzip();
                ("queue_hasten", vec![Value::Numbers(times), Value::Numbers(positions)])
            }
            Self::HastenRetries(before) => ("queue_hasten_retries", vec![before.into()]),
            Self::Cancel(id) => ("queue_cancel", vec![id.into()]),
            Self::Discard(positions) => ("queue_discard", vec![Value::Numbers(positions)]),
            Self::Control => ("queue_status", Vec::new()),
            Self::PauseFor(time) => ("queue_pause_for", vec![time.into()]),
            Self::Pause(is_paused) => ("queue_pause", vec![Value::Flag(is_paused)]),
            Self::SetPolicy(policy) => ("queue_set_policy", vec![policy.into()]),
        }
    }
}

pub(crate) fn signed(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

fn with_receipts<'a>(time: Duration, receipts: impl Iterator<Item = &'a Receipt>) -> Vec<Value> {
    std::iter::once(time.into()).chain(encode_receipts(receipts)).collect()
}

fn encode_receipts<'a>(receipts: impl Iterator<Item = &'a Receipt>) -> [Value; 2] {
    let (handles, tokens) =
        receipts.map(|it| (signed(it.handle), signed(it.token.number()))).unzip();
    [Value::Numbers(handles), Value::Numbers(tokens)]
}

/// Returns the lists of kinds, delays, reasons and results.
fn encode_outcomes(outcomes: impl Iterator<Item = Outcome>) -> [Value; 4] {
    let columns = outcomes.map(|outcome| match outcome {
        Outcome::Done { result: None } => (0, 0, None, None),
        Outcome::Done { result } => (1, 0, None, result),
        Outcome::Retry { delay } => (2, microseconds(delay), None, None),
        Outcome::Release => (3, 0, None, None),
        Outcome::Dead { reason, result } => (4, 0, Some(reason), result),
    });
    let (kinds, delays, reasons, results) = columns.collect();
    [Value::Numbers(kinds), Value::Numbers(delays), Value::Texts(reasons), Value::Blobs(results)]
}
