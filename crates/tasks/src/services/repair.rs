//! What an operator can do about a transaction that does not end.

use std::collections::BTreeSet;
use std::fmt;

use althing_engine_api::engine::Page;
use althing_engine_api::{Error, ErrorKind};
use althing_macros::compile_once;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::address::{Address, is_url, strip_address_prefix, without_secrets};
use super::attempts::shorten_reason;
use super::headers::Headers;
use super::machines::Call;
use super::record::{Record, is_undecodable, unix_time};
use super::store::OPEN_PREFIX;
use super::withdrawal::is_unanswered;
use super::{Coordinator, Operation, body};

/// The number of interventions that a transaction keeps.
const INTERVENTIONS_MAX: usize = 64;

/// A change by hand, for [`Coordinator::repair`]. Each also retries the waiting calls now.
#[derive(Clone)]
pub struct Repair(Change);

#[derive(Clone)]
enum Change {
    Retry,
    Headers(Option<String>, Headers),
    Refuse(Call, String),
    Redirect(Call, String),
    Move { from: String, to: String },
    Settle { call: Call, reason: String, result: Option<String> },
}

/// The trace that a [`Repair`] leaves in its transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Intervention {
    /// In Unix seconds.
    pub time: u64,
    /// What was done, without secrets.
    pub note: String,
}

/// What an operator must know after a [`Repair`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Repaired {
    /// The calls that it has settled or redirected although an attempt has no answer. That attempt
    /// can still take effect, or has.
    pub unanswered: Vec<(Operation, usize)>,
}

impl Repair {
    /// Ends the pauses of the calls that have failed.
    pub const fn retry() -> Self {
        Self(Change::Retry)
    }

    /// Sets headers, as after a token has expired. They go to the steps whose addresses start with
    /// `service`, by default the host of the due call.
    pub fn set_headers(
        service: Option<&str>,
        headers: impl IntoIterator<Item = (String, String)>,
    ) -> Self {
        let service = service.map(|service| service.trim_end_matches('/').to_owned());
        Self(Change::Headers(service, Headers(headers.into_iter().collect())))
    }

    /// Replaces the address of one call. The new address gets the step's headers.
    pub fn redirect(operation: Operation, branch: usize, to: &str) -> Self {
        Self(Change::Redirect((operation, branch), to.to_owned()))
    }

    /// Replaces the start of all addresses. `from` ends with the host or with a part of the path.
    pub fn move_service(from: &str, to: &str) -> Self {
        let [from, to] = [from, to].map(|address| address.trim_end_matches('/').to_owned());
        Self(Change::Move { from, to })
    }

    /// Counts a due call as successful, because a person has done its work. `result` is the JSON
    /// that later steps get. The undo of such a step waits until it is settled too, or until this
    /// one transaction is retried.
    pub fn settle(operation: Operation, branch: usize, reason: &str, result: Option<&str>) -> Self {
        let result = result.map(str::to_owned);
        Self(Change::Settle { call: (operation, branch), reason: shorten_reason(reason), result })
    }

    /// Counts a due `do` as refused, because a person knows that it has no effect. Unlike
    /// cancelling, this also undoes a saga at its pivot.
    pub fn refuse(operation: Operation, branch: usize, reason: &str) -> Self {
        Self(Change::Refuse((operation, branch), shorten_reason(reason)))
    }

    /// Fails with [`ErrorKind::Aborted`] if the transaction has nothing to which it applies.
    fn apply(&self, record: &mut Record) -> Result<(), Error> {
        if record.is_finished() {
            return Err(inapplicable_error("the transaction has finished"));
        }
        let note = match &self.0 {
            Change::Retry => None,
            Change::Headers(service, headers) => {
                Some(set_headers(record, service.as_deref(), headers.clone())?)
            }
            Change::Refuse(call, reason) => Some(refuse(record, *call, reason)?),
            Change::Redirect(call @ (operation, number), to) => {
                redirect(record, *call, to.clone())?;
                Some(format!("redirected {operation}:{number} to {}", without_secrets(to)))
            }
            Change::Move { from, to } => Some(move_service(record, from, to)?),
            Change::Settle { call, reason, result } => {
                Some(settle(record, *call, reason, result.as_deref())?)
            }
        };

        let time = unix_time().as_secs();
        record
            .interventions
            .extend(note.map(|text| Intervention { time, note: shorten_reason(&text) }));
        if record.interventions.len() > INTERVENTIONS_MAX {
            record.interventions.remove(0);
        }

        record.end_pauses();
        record.renew_turn();
        Ok(())
    }

    /// Like [`Self::apply`], for a transaction that the operator has named.
    fn apply_to_one(&self, record: &mut Record) -> Result<(), Error> {
        if matches!(self.0, Change::Retry) {
            let due = record.due_calls();
            record.done_by_hand.retain(|step| !due.contains(&(Operation::Undo, *step)));
            record.end_callback_waits();
        }
        self.apply(record)
    }

    /// Returns the call that a person answers in place of its service.
    const fn answered_call(&self) -> Option<Call> {
        match self.0 {
            Change::Settle { call, .. } | Change::Refuse(call, _) => Some(call),
            _ => None,
        }
    }
}

impl Coordinator {
    /// Changes an unfinished transaction by hand, and withdraws the tasks that it no longer needs.
    /// A call that is running can be made again.
    ///
    /// # Errors
    /// The transaction has nothing to which the repair applies ([`ErrorKind::Aborted`]), or does
    /// not exist. The repair is invalid, or the engine is unreachable.
    #[compile_once]
    pub async fn repair(&self, id: &str, repair: &Repair) -> Result<(), Error> {
        self.repair_and_report(id, repair).await.map(drop)
    }

    /// Like [`Self::repair`], and says which attempts can still take effect.
    ///
    /// # Errors
    /// See [`Self::repair`].
    #[compile_once]
    pub async fn repair_and_report(&self, id: &str, repair: &Repair) -> Result<Repaired, Error> {
        while let Some(mut stored) = self.0.store.load(id).await? {
            let before = stored.record.clone();
            repair.apply_to_one(&mut stored.record)?;

            let mut changed = before.due_calls();
            changed.retain(|call| {
                repair.answered_call() == Some(*call)
                    || before.address(*call) != stored.record.address(*call)
            });
            let mut unanswered = self.find_unanswered(id, &before, &changed).await;
            if let Some(last) =
                stored.record.interventions.last_mut().filter(|_| !unanswered.is_empty())
            {
                last.note.push_str(" (an attempt had no answer)");
            }
            if !self.save_change(id, &before, &mut stored).await? {
                continue;
            }

            // A worker can have claimed a task during that write.
            unanswered.extend(self.find_unanswered(id, &before, &changed).await);
            unanswered.extend(self.follow_up(id, &before, stored).await);
            return Ok(Repaired { unanswered: unanswered.into_iter().collect() });
        }
        Err(super::unknown_transaction_error(id))
    }

    /// Repairs each unfinished transaction to which the repair applies, and returns their number.
    ///
    /// # Errors
    /// The repair is invalid, or the engine is unreachable. Some can be changed then.
    #[compile_once]
    pub async fn repair_all(&self, repair: &Repair) -> Result<u64, Error> {
        let apply = |record: &mut Record| match repair.0 {
            // A healthy call is not made twice.
            Change::Retry if !record.has_failures() => {
                Err(inapplicable_error("no call has failed"))
            }
            _ => repair.apply(record),
        };

        let mut count = 0;
        let mut page = Page::new("", Page::LIMIT_MAX);
        loop {
            let listed = self.0.store.kv.list_names(OPEN_PREFIX, &page).await?;
            for result in join_all(listed.iter().map(|(id, _)| self.update(id, apply))).await {
                match result {
                    Err(error) if error.kind() == ErrorKind::Aborted || is_undecodable(&error) => {}
                    result => count += u64::from(result?.is_some()),
                }
            }
            let Some((last, _)) = listed.get(Page::LIMIT_MAX - 1) else { return Ok(count) };
            page = page.after(last);
        }
    }

    async fn find_unanswered(&self, id: &str, record: &Record, calls: &[Call]) -> BTreeSet<Call> {
        let mut unanswered = BTreeSet::new();
        for call in calls {
            if is_unanswered(&self.0.client, id, record, *call).await {
                unanswered.insert(*call);
            }
        }
        unanswered
    }
}

/// Omits the addresses, which can have passwords.
impl fmt::Debug for Repair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Repair").finish_non_exhaustive()
    }
}

fn set_headers(
    record: &mut Record,
    service: Option<&str>,
    mut headers: Headers,
) -> Result<String, Error> {
    headers.normalize()?;

    let host = |address: &str| Address::parse(address).ok().map(|parsed| parsed.service_name());
    let due = BTreeSet::from_iter(
        record.due_calls().iter().map(|call| record.address(*call).and_then(host)),
    );
    // One service must not get the token of another.
    if service.is_none() && due.len() > 1 {
        return Err(
            inapplicable_error("calls to several services are due").with_hint("name the service")
        );
    }

    let is_meant = |address: &str| match service {
        Some(start) => strip_address_prefix(address, start).is_some(),
        None => due.contains(&host(address)),
    };

    let mut count = 0;
    for branch in record.branches_mut() {
        if branch.addresses().any(|(_, address)| is_url(address) && is_meant(address)) {
            branch.headers.0.extend(headers.0.clone());
            count += 1;
        }
    }

    if count == 0 {
        return Err(inapplicable_error("the transaction has no HTTP call to that service"));
    }
    Ok(format!("set the header {}", Vec::from_iter(headers.0.into_keys()).join(", ")))
}

fn move_service(record: &mut Record, from: &str, to: &str) -> Result<String, Error> {
    let mut moved = Vec::new();
    for (number, branch) in record.branches().iter().enumerate() {
        for (operation, address) in branch.addresses() {
            // A repeated move from `/a` to `/a/b` must not give `/a/b/b`.
            let is_moved = to.len() > from.len() && strip_address_prefix(address, to).is_some();
            let rest = strip_address_prefix(address, from).filter(|_| !is_moved);
            moved.extend(rest.map(|rest| ((operation, number), format!("{to}{rest}"))));
        }
    }

    if moved.is_empty() {
        return Err(inapplicable_error("no address of the transaction has that start"));
    }
    moved.into_iter().try_for_each(|(call, address)| redirect(record, call, address))?;
    Ok(format!("redirected {} to {}", without_secrets(from), without_secrets(to)))
}

fn redirect(
    record: &mut Record,
    call @ (operation, number): Call,
    to: String,
) -> Result<(), Error> {
    Address::check(&to, format_args!("the new address"))?;
    if record.address(call).is_none() {
        return Err(inapplicable_error(format!(
            "the transaction has no call {operation}:{number}"
        )));
    }

    record.submitted = Some(record.fingerprint());
    if record.due_calls().contains(&call) {
        record.abandon_attempt(call);
    }

    let branch = &mut record.branches_mut()[number];
    branch.set_address(operation, to);
    branch.normalize(&format!("step {number}"))
}

fn settle(
    record: &mut Record,
    call @ (operation, number): Call,
    reason: &str,
    result: Option<&str>,
) -> Result<String, Error> {
    require_reason_and_due(record, call, reason)?;
    record.keep_result(call, result.map(body::normalize).transpose()?).map_err(|message| {
        Error::new(ErrorKind::Input, message).with_hint("give the result too")
    })?;

    record.done_by_hand.extend((operation == Operation::Do).then_some(number));
    record.record_answer(call, None);
    Ok(format!("settled {operation}:{number}: {reason}"))
}

fn refuse(
    record: &mut Record,
    call @ (operation, number): Call,
    reason: &str,
) -> Result<String, Error> {
    require_reason_and_due(record, call, reason)?;
    if !record.is_refusable(call) {
        return Err(inapplicable_error("only a `do` up to the pivot can be refused"));
    }
    record.record_answer(call, Some(reason.to_owned()));
    Ok(format!("refused {operation}:{number}: {reason}"))
}

fn require_reason_and_due(
    record: &Record,
    call @ (operation, number): Call,
    reason: &str,
) -> Result<(), Error> {
    if reason.is_empty() {
        return Err(Error::new(ErrorKind::Input, "settling a call needs a reason"));
    }

    let due = record.due_calls();
    if due.contains(&call) {
        return Ok(());
    }

    let hint = due.first().map(|(operation, number)| format!("{operation}:{number} is due"));
    let error = inapplicable_error(format!("the call {operation}:{number} is not due"));
    Err(hint.into_iter().fold(error, Error::with_hint))
}

fn inapplicable_error(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::Aborted, message)
}
