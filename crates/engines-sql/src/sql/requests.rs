//! The calls of the routines of locks and keys.

use std::time::Duration;

use althing_engine_api::engine::{Claim, Resource, Token, Write};

use super::{Value, clamp_lease, encode_condition, microseconds, permits_or_zero};

/// One call, which is one transaction. Each variant names the rows that it returns.
#[derive(Clone, Debug)]
pub(crate) enum Request {
    Grant {
        lease: i64,
        ttl: Duration,
    },
    /// A row if the lease exists.
    Renew {
        lease: i64,
        ttl: Duration,
    },
    /// The kind, name, ID and sharing of each claim of a lease. It is a plain query.
    Claims {
        lease: i64,
    },
    Revoke {
        lease: i64,
    },
    /// As [`Self::Position`]. No row if the claim is refused, and 0 if the lease is gone.
    Enter {
        claim: Claim,
        lease: i64,
    },
    /// The claim's token, then those of its blockers. No row if it is not in the wait queue.
    Position(Claim),
    /// The time until the first of these members expires. No row if one is missing.
    Remaining(Resource, Vec<Token>),
    /// A row if the claim was in the wait queue.
    Leave(Claim),
    /// A row if the claim is in the wait queue.
    SetPayload(Claim, Vec<u8>),
    /// The token, sharing, payload, age and remaining time of each member.
    Members(Resource),
    /// The kind and name of each resource that has a member.
    Resources,
    /// The kind, name and member count of each resource. It is a plain query, and needs no routine.
    MemberCounts,
    /// The key and revision of the first entries from `first` to `last`, and a number if they
    /// expire. It is a plain query too.
    Keys {
        first: String,
        last: String,
        limit: i64,
    },
    /// The key, revision, remaining time and value of each entry from `first` to `last`.
    List {
        first: String,
        last: String,
        with_values: bool,
    },
    /// The new revision. No row if the condition fails.
    Write(Write),
}

impl Request {
    /// Returns the name and the arguments of the stored routine.
    pub(crate) fn encode(self) -> (&'static str, Vec<Value>) {
        let id = |claim: &Claim| Value::Text(claim.id.to_string());
        let access = |claim: &Claim| {
            [Value::Flag(claim.access.is_shared()), permits_or_zero(claim.access).into()]
        };
        match self {
            Self::Grant { lease, ttl } => ("grant", vec![lease.into(), ttl.into()]),
            Self::Renew { lease, ttl } => ("renew", vec![lease.into(), ttl.into()]),
            Self::Claims { lease } => ("claims", vec![lease.into()]),
            Self::Revoke { lease } => ("revoke", vec![lease.into()]),
            Self::Enter { claim, lease } => {
                let [is_shared, permits] = access(&claim);
                let waits = Value::Flag(claim.waits);
                let payload = claim.payload.to_vec().into();
                let more = [id(&claim), lease.into(), is_shared, permits, waits, payload];
                ("enter", of_resource(&claim.line, more))
            }
            Self::Position(claim) => {
                ("look", of_resource(&claim.line, [id(&claim)].into_iter().chain(access(&claim))))
            }
            Self::Remaining(resource, members) => {
                ("rest", of_resource(&resource, [join_tokens(&members).into()]))
            }
            Self::Leave(claim) => ("leave", of_resource(&claim.line, [id(&claim)])),
            Self::SetPayload(claim, payload) => {
                ("say", of_resource(&claim.line, [id(&claim), payload.into()]))
            }
            Self::Members(resource) => ("line", of_resource(&resource, [])),
            Self::Resources => ("lines", Vec::new()),
            // The dummy argument is for MySQL, which otherwise returns numbers as text.
            Self::MemberCounts => ("counts", vec![Value::Number(0)]),
            Self::Keys { first, last, limit } => {
                ("keys", vec![first.into(), last.into(), limit.into()])
            }
            Self::List { first, last, with_values } => {
                ("list", vec![first.into(), last.into(), Value::Flag(with_values)])
            }
            Self::Write(write) => {
                let ttl = ttl_micros(&write).map_or(Value::Null, Value::Number);
                let value = write.value.map_or(Value::Null, Value::Bytes);
                (
                    "write",
                    vec![write.key.into(), encode_condition(write.condition).into(), value, ttl],
                )
            }
        }
    }
}

pub(crate) fn join_tokens(tokens: &[Token]) -> String {
    tokens.iter().map(Token::to_string).collect::<Vec<_>>().join(",")
}

pub(crate) fn ttl_micros(write: &Write) -> Option<i64> {
    write.ttl.map(|ttl| microseconds(clamp_lease(ttl)))
}

fn of_resource(resource: &Resource, more: impl IntoIterator<Item = Value>) -> Vec<Value> {
    [resource.kind().word().into(), resource.name().into()].into_iter().chain(more).collect()
}
