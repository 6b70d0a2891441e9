//! TCC: a client registers its reservations, and then confirms or cancels them all.

use std::time::Duration;

use althing_engine_api::{Error, ErrorKind};
use althing_macros::compile_once;

use super::body::invalid_json_error;
use super::branch::Branch;
use super::record::{Kind, Record};
use super::{Coordinator, Operation, Reservation, unknown_transaction_error};

const NAME_BYTES_MAX: usize = 200;

impl Coordinator {
    /// Begins a TCC (try-confirm-cancel) transaction. Never reuse its ID: services remember the
    /// calls made under it, even after the coordinator has deleted the transaction.
    ///
    /// The transaction is cancelled if it is not confirmed within `timeout`.
    ///
    /// # Errors
    /// The ID is invalid or belongs to a saga, or the engine is unreachable.
    #[compile_once]
    pub async fn begin(&self, id: &str, timeout: Duration) -> Result<(), Error> {
        let earlier = self.create(id, &Record::new(Kind::Tcc, Some(timeout))).await?;
        if earlier.is_none_or(|record| record.reservations.is_empty()) {
            return Ok(());
        }

        let note_second_run = |record: &mut Record| {
            if record.is_confirmed.is_none() {
                record.earlier_reservations = Some(record.reservations.len());
            }
            Ok(())
        };
        self.update(id, note_second_run).await.map(drop)
    }

    /// Registers a reservation and returns its branch number. Send the `try` request to the service
    /// only after this succeeds.
    ///
    /// # Errors
    /// The transaction is already decided ([`ErrorKind::Aborted`]), does not exist, or would exceed
    /// 512 KiB. If the engine does not respond, the reservation may have been registered.
    pub async fn reserve(&self, id: &str, reservation: Reservation) -> Result<usize, Error> {
        self.reserve_json(id, &serde_json::to_string(&reservation).map_err(invalid_json_error)?)
            .await
    }

    /// Like [`Self::reserve`]. A client that runs again gets the same branch for the same `name`.
    ///
    /// # Errors
    /// As [`Self::reserve`], and [`ErrorKind::Busy`] if another reservation has the name.
    #[compile_once]
    pub async fn reserve_named(
        &self,
        id: &str,
        name: &str,
        reservation: Reservation,
    ) -> Result<usize, Error> {
        let json = serde_json::to_string(&reservation).map_err(invalid_json_error)?;
        self.register(id, parse_reservation(&json, Some(name))?).await
    }

    /// Registers a [`Reservation`] given as JSON. Numbers in its body reach the service unchanged.
    /// It can also have `name`, `headers`, and the times of a step.
    ///
    /// # Errors
    /// As [`Coordinator::reserve`], and [`ErrorKind::Input`] for invalid JSON.
    #[compile_once]
    pub async fn reserve_json(&self, id: &str, json: &str) -> Result<usize, Error> {
        self.register(id, parse_reservation(json, None)?).await
    }

    /// Confirms all reservations.
    ///
    /// # Errors
    /// The transaction is already cancelled ([`ErrorKind::Aborted`]) or does not exist, or the
    /// engine is unreachable.
    #[compile_once]
    pub async fn confirm(&self, id: &str) -> Result<(), Error> {
        self.update(id, Record::confirm).await?.ok_or_else(|| unknown_transaction_error(id))
    }

    async fn register(&self, id: &str, branch: Branch) -> Result<usize, Error> {
        self.check_support(std::slice::from_ref(&branch)).await?;
        let number = self.update(id, |record| record.reserve(branch.clone())).await?;
        number.ok_or_else(|| unknown_transaction_error(id))
    }
}

/// Parses and validates a reservation, with the name that is given beside it.
pub(super) fn parse_reservation(json: &str, name: Option<&str>) -> Result<Branch, Error> {
    let mut branch: Branch = serde_json::from_str(json).map_err(invalid_json_error)?;
    branch.name = name.map(str::to_owned).or(branch.name);

    let is_step = branch.pivot
        || branch.after.is_some()
        || branch.attempts.is_some()
        || !branch.inputs.is_empty();
    let operations = branch.addresses().map(|(operation, _)| operation);
    if is_step || operations.ne([Operation::Confirm, Operation::Cancel]) {
        return Err(Error::new(ErrorKind::Input, "a reservation needs `confirm` and `cancel`")
            .with_hint("only a step has `do`, `undo`, `after`, `inputs`, `attempts` or `pivot`"));
    }
    if branch.name.as_ref().is_some_and(|name| !(1..=NAME_BYTES_MAX).contains(&name.len())) {
        let message = format!("the name of a reservation has 1 to {NAME_BYTES_MAX} bytes");
        return Err(Error::new(ErrorKind::Input, message));
    }
    branch.normalize("the reservation").map(|()| branch)
}

impl Record {
    /// Returns the branch number of the reservation, which is new unless its name is known.
    fn reserve(&mut self, new: Branch) -> Result<usize, Error> {
        let is_alike =
            |old: &Branch| old.confirm == new.confirm && old.body.get() == new.body.get();
        let namesake = |old: &Branch| old.name.is_some() && old.name == new.name;

        let known = self.reservations.iter().position(namesake);
        if let Some(number) = known.filter(|_| self.is_confirmed != Some(false)) {
            // An operator can have corrected the address.
            let old = &self.reservations[number];
            if is_alike(old) || (self.submitted.is_some() && old.body.get() == new.body.get()) {
                return Ok(number);
            }
            let message =
                format!("reservation {number} has this name, and another address or body");
            return Err(Error::new(ErrorKind::Busy, message));
        }

        if self.kind == Kind::Saga || self.is_confirmed.is_some() {
            let message =
                "the transaction does not accept reservations: it is already decided, or is a saga";
            return Err(Error::new(ErrorKind::Aborted, message));
        }

        let mut earlier = self.reservations.iter().take(self.earlier_reservations.unwrap_or(0));
        let may_repeat = |old: &Branch| is_alike(old) && (old.name.is_none() || new.name.is_none());
        if let Some(number) = earlier.position(may_repeat) {
            let message =
                format!("the transaction was begun again, and its reservation {number} is alike");
            return Err(Error::new(ErrorKind::Busy, message)
                .with_hint("give each reservation a `name`, by which a second run finds it"));
        }

        self.reservations.push(new);
        self.encode_checked().map(|_| self.reservations.len() - 1)
    }
}
