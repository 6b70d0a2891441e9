//! Random calls of `Entries` and `WaitQueues`, compared with the model.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use althing::engine::{
    Access, Claim, ClaimId, Condition, Engine, Kind, Lease, Page, QueuePosition, Resource, Token,
    Write, Written,
};
use althing::{Error, ErrorKind};

use crate::CaseContext;
use crate::model::{self, Caller, Dice, Reply, line};
use crate::suite::does_not_apply;

const SEEDS: u64 = 2;
const CALLS: u32 = 100;
/// Some are prefixes of others, or differ only in what a collation ignores.
const KEYS: [&str; 7] = ["a", "A", "a/b", "a/ü", "a_", "a%", "b"];
/// Nothing renews it during a seed.
const LEASE: Duration = Duration::from_secs(600);
const PERMITS: NonZeroU32 = NonZeroU32::new(2).expect("it is not zero");

pub(super) async fn random_calls_of_keys_equal_the_model(context: CaseContext) {
    let althing = context.connect().await;
    for seed in model::seeds(SEEDS) {
        let root = context.name(&format!("{seed}/"));
        let caller = |engine: &Arc<dyn Engine>| KeyCaller {
            engine: engine.clone(),
            root: root.clone(),
            revisions: Vec::new(),
        };
        let mut model = caller(model::open().await.engine());
        model::compare(seed, CALLS, &mut caller(althing.engine()), &mut model).await;
    }
}

pub(super) async fn random_calls_of_wait_queues_equal_the_model(context: CaseContext) {
    if context.guarantees().ends_with_connection {
        does_not_apply("only the server knows the order of the waiters");
    }
    let althing = context.connect().await;
    for seed in model::seeds(SEEDS) {
        let name = context.name(&seed.to_string());
        let caller = |engine: &Arc<dyn Engine>| LockCaller {
            engine: engine.clone(),
            name: name.clone(),
            leases: Vec::new(),
            claims: Vec::new(),
            left: BTreeSet::new(),
            owners: BTreeMap::new(),
        };
        let mut engine = caller(althing.engine());
        let mut model = caller(model::open().await.engine());

        model::compare(seed, CALLS, &mut engine, &mut model).await;
        for lease in &engine.leases {
            althing.engine().revoke(lease).await.expect("a response");
        }
    }
}

struct KeyCaller {
    engine: Arc<dyn Engine>,
    root: String,
    /// The key and the revision of each value that was written.
    revisions: Vec<(&'static str, u64)>,
}

#[derive(Debug)]
enum KeyCall {
    Write { key: &'static str, value: Option<String>, condition: Condition },
    Read(&'static str),
    List(&'static str),
    ListKeys { after: &'static str, limit: usize },
}

impl KeyCaller {
    fn number_of(&self, key: &str, revision: u64) -> Option<usize> {
        let key = key.strip_prefix(&self.root)?;
        self.revisions.iter().position(|written| *written == (key, revision))
    }
}

impl Caller for KeyCaller {
    type Call = KeyCall;

    fn draw(&self, dice: &mut Dice) -> KeyCall {
        let key = dice.pick(&KEYS);
        let value = dice.percent(75).then(|| "v".repeat(dice.below(3)));
        match (dice.below(10), dice.recent(self.revisions.len(), 6)) {
            (0, _) => KeyCall::Read(key),
            (1, _) => KeyCall::List(dice.pick(&["", "a", "a/", "a_", "a%"])),
            (2, _) => KeyCall::ListKeys { after: key, limit: 1 + dice.below(4) },
            (3..6, Some(number)) => {
                let condition = Condition::Revision(number as u64);
                KeyCall::Write { key: self.revisions[number].0, value, condition }
            }
            _ => {
                let condition = dice.pick(&[Condition::Any, Condition::Absent]);
                KeyCall::Write { key, value, condition }
            }
        }
    }

    async fn call(&mut self, call: &KeyCall, _: Option<&Reply>) -> Result<Reply, Error> {
        let path = |key: &str| format!("{}{key}", self.root);
        let entries = match *call {
            KeyCall::Write { key, ref value, condition } => {
                let condition = match condition {
                    Condition::Revision(number) => {
                        Condition::Revision(self.revisions[number as usize].1)
                    }
                    other => other,
                };
                let value = value.clone().map(String::into_bytes);
                let write = Write { key: path(key), value, condition, ttl: None };

                let written = self.engine.write(&write).await?;
                if let (Written::Done(revision), Some(_)) = (written, &write.value) {
                    self.revisions.push((key, revision));
                }
                return Ok(line(written != Written::Refused));
            }
            KeyCall::ListKeys { after, limit } => {
                let page = Page::new(&self.root, limit).after(path(after));
                let listed = self.engine.list_keys(&page).await?.into_iter();
                let numbers = listed.map(|listed| self.number_of(&listed.key, listed.revision));
                return Ok(line(Vec::from_iter(numbers)));
            }
            KeyCall::Read(key) => Vec::from_iter(self.engine.read(&path(key)).await?),
            KeyCall::List(prefix) => self.engine.list(&path(prefix)).await?,
        };

        let entries = entries.iter();
        let found = entries.map(|entry| (self.number_of(&entry.key, entry.revision), &entry.value));
        Ok(line(Vec::from_iter(found)))
    }
}

struct LockCaller {
    engine: Arc<dyn Engine>,
    name: String,
    leases: Vec<Lease>,
    claims: Vec<Claim>,
    left: BTreeSet<usize>,
    /// The number of the claim that has got each token, for each kind.
    owners: BTreeMap<(Kind, Token), usize>,
}

#[derive(Debug)]
enum LockCall {
    Grant,
    Renew(usize),
    Revoke(usize),
    Enter { lease: usize, kind: Kind, access: Access, waits: bool },
    EnterAgain(usize),
    Position(usize),
    SetPayload(usize, usize),
    Leave(usize),
    Members(Kind),
}

impl LockCaller {
    async fn enter(&mut self, number: usize) -> Result<Reply, Error> {
        let claim = &self.claims[number];
        let position = match self.engine.enter(claim).await {
            // An engine may find the claim blocked before it looks at the lease.
            Err(error) if error.kind() == ErrorKind::Lost && !claim.waits => None,
            position => position?,
        };
        Ok(self.describe(number, position))
    }

    fn describe(&mut self, claim: usize, position: Option<QueuePosition>) -> Reply {
        let Claim { line: resource, access, .. } = &self.claims[claim];
        line(position.map(|position| {
            let owner = *self.owners.entry((resource.kind(), position.token)).or_insert(claim);
            (owner, position.is_admitted(*access))
        }))
    }
}

impl Caller for LockCaller {
    type Call = LockCall;

    fn draw(&self, dice: &mut Dice) -> LockCall {
        let (kind, access) = dice.pick(&[
            (Kind::Lock, Access::Exclusive),
            (Kind::ReadWriteLock, Access::Exclusive),
            (Kind::ReadWriteLock, Access::Shared),
            (Kind::Semaphore, Access::Permit(PERMITS)),
        ]);
        let refused = &self.engine.guarantees().refused;
        let may_enter = |claim| self.engine.remembers_names() || !self.left.contains(&claim);
        let Some(lease) = dice.recent(self.leases.len(), 3) else { return LockCall::Grant };

        match (dice.below(24), dice.recent(self.claims.len(), 8)) {
            (0..2, _) => LockCall::Grant,
            (2, _) => LockCall::Renew(lease),
            (3, _) => LockCall::Revoke(lease),
            (4..6, Some(claim)) if may_enter(claim) => LockCall::EnterAgain(claim),
            (4..9, Some(claim)) => LockCall::Position(claim),
            (9, Some(claim)) => LockCall::SetPayload(claim, dice.below(100)),
            (10..15, Some(claim)) => LockCall::Leave(claim),
            _ if refused.iter().any(|(lacking, _)| *lacking == kind) => LockCall::Renew(lease),
            (15..17, _) => LockCall::Members(kind),
            _ => LockCall::Enter { lease, kind, access, waits: dice.percent(70) },
        }
    }

    async fn call(&mut self, call: &LockCall, _: Option<&Reply>) -> Result<Reply, Error> {
        let engine = self.engine.clone();
        Ok(match *call {
            LockCall::Grant => {
                let ttl = LEASE.min(engine.guarantees().lease.1);
                self.leases.push(engine.grant(ttl).await?);
                Vec::new()
            }
            LockCall::Renew(lease) => line(engine.renew(&self.leases[lease]).await?),
            LockCall::Revoke(lease) => line(engine.revoke(&self.leases[lease]).await?),
            LockCall::Enter { lease, kind, access, waits } => {
                let number = self.claims.len();
                self.claims.push(Claim {
                    line: Resource::new(kind, &self.name)?,
                    id: ClaimId::random(),
                    lease: self.leases[lease].clone(),
                    access,
                    waits,
                    payload: number.to_string().as_bytes().into(),
                });
                self.enter(number).await?
            }
            LockCall::EnterAgain(claim) => self.enter(claim).await?,
            LockCall::Position(claim) => {
                let position = engine.position(&self.claims[claim]).await?;
                self.describe(claim, position)
            }
            LockCall::SetPayload(claim, payload) => {
                line(engine.set_payload(&self.claims[claim], payload.to_string().as_bytes()).await?)
            }
            LockCall::Leave(claim) => {
                self.left.insert(claim);
                line(engine.leave(&self.claims[claim]).await?)
            }
            LockCall::Members(kind) => {
                let members = engine.members(&Resource::new(kind, &self.name)?).await?;
                line(Vec::from_iter(members.iter().map(|member| {
                    let owner = self.owners.get(&(kind, member.token));
                    (owner, member.is_shared, String::from_utf8_lossy(&member.payload))
                })))
            }
        })
    }
}
