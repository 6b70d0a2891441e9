//! The answer of a service that has accepted a call, and has done its work later.

use althing_engine_api::{Error, ErrorKind};
use althing_macros::compile_once;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::attempts::AttemptEvent;
use super::body::invalid_json_error;
use super::machines::Call;
use super::record::Record;
use super::{Coordinator, check_id};
use crate::tasks::step::StepAnswer;

/// What a service says in [`Coordinator::answer`].
#[derive(Clone, Debug)]
pub struct Reply(StepAnswer);

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `result` or `refusal`")]
struct ReplyJson {
    result: Option<Box<RawValue>>,
    refusal: Option<String>,
}

impl Reply {
    /// The work is done. `&()` stands for no result.
    ///
    /// # Errors
    /// The result has no form in JSON.
    pub fn done(result: &(impl Serialize + ?Sized)) -> Result<Self, Error> {
        Ok(Self(StepAnswer::Done(Some(to_raw_value(result).map_err(invalid_json_error)?))))
    }

    /// The step is refused, and has had no effect.
    pub fn refused(reason: impl Into<String>) -> Self {
        Self(StepAnswer::Refused(reason.into()))
    }

    /// Parses `{}`, `{"result": JSON}` or `{"refusal": TEXT}`.
    ///
    /// # Errors
    /// [`ErrorKind::Input`] for any other text.
    pub fn from_json(json: &str) -> Result<Self, Error> {
        match serde_json::from_str(json).map_err(invalid_json_error)? {
            ReplyJson { result, refusal: None } => Ok(Self(StepAnswer::Done(result))),
            ReplyJson { result: None, refusal: Some(reason) } => Ok(Self::refused(reason)),
            _ => Err(Error::new(
                ErrorKind::Input,
                "an answer has a `result` or a `refusal`, not both",
            )),
        }
    }
}

impl Coordinator {
    /// Answers the call of a step that [has a callback](super::Action::callback). `key` is the
    /// call's idempotency key, or `ID/STEP/do`. Repeating an answer has no effect.
    ///
    /// # Errors
    /// The saga does not wait for this answer ([`ErrorKind::Aborted`]), as after its deadline, or
    /// does not exist ([`ErrorKind::NotFound`]). The engine is unreachable.
    #[compile_once]
    pub async fn answer(&self, key: &str, reply: Reply) -> Result<(), Error> {
        let (name, call) = parse_key(key)?;

        // An ID can have a dot too, so only the stored run tells the two forms apart.
        let with_run = name.rsplit_once('.').map(|(id, run)| (id, Some(run)));
        for (id, run) in with_run.into_iter().chain([(name, None)]) {
            let apply = |record: &mut Record| match run {
                Some(run) if run != record.run => Ok(false),
                _ => record.apply_callback(call, &reply.0).map(|()| true),
            };
            if check_id(id).is_ok() && self.update(id, apply).await? == Some(true) {
                return Ok(());
            }
        }
        Err(Error::new(
            ErrorKind::NotFound,
            format!("there is no transaction {}", name.escape_debug()),
        ))
    }
}

impl Record {
    fn apply_callback(
        &mut self,
        call @ (operation, number): Call,
        answer: &StepAnswer,
    ) -> Result<(), Error> {
        let aborted = |fault: &str| {
            Err(Error::new(ErrorKind::Aborted, format!("the call {operation}:{number} {fault}")))
        };
        if self.branches().get(number).is_none_or(|branch| branch.callback_seconds.is_none()) {
            return aborted("has no `callback_seconds`");
        }

        let is_refusal = matches!(answer, StepAnswer::Refused(_));
        let is_settled = self.settled.contains(&number) && !is_refusal;
        if is_settled || self.answers.contains(&(operation, number, is_refusal)) {
            return Ok(());
        }
        if !self.due_calls().contains(&call) {
            return aborted(
                "is not due: it has not started, has another answer, or is rolled back",
            );
        }

        // The service can still mend its answer, so that is no failed attempt.
        if let StepAnswer::Done(result) = answer {
            self.clone()
                .keep_result(call, result.clone())
                .map_err(|fault| Error::new(ErrorKind::Input, fault))?;
        }
        self.apply_event(self.attempts_for(call), AttemptEvent::Answered(answer.clone()));
        self.renew_turn();
        Ok(())
    }
}

fn parse_key(key: &str) -> Result<(&str, Call), Error> {
    let parsed = match Vec::from_iter(key.split('/'))[..] {
        [name, number, operation] => {
            operation.parse().ok().zip(number.parse().ok()).map(|call| (name, call))
        }
        _ => None,
    };
    parsed.ok_or_else(|| {
        Error::new(ErrorKind::Input, "the key of the call is invalid")
            .with_hint("give its idempotency key, or write ID/STEP/do")
    })
}
