//! The forms that the handler of a task can have.

use althing_work::work::{Attempt, Failure};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use serde::Serialize;

use super::step::TICKET_HEADER;
use super::{Task, format};

/// An async function for [`Handlers::on`](super::Handlers::on).
///
/// It takes the task, and then the state `S`, the [`Attempt`], both or neither. It returns a
/// `Result` of any value that serializes. Its error is a [`Failure`], or any error that `?` takes,
/// such as that of anyhow. `Form` only tells these forms apart.
#[diagnostic::on_unimplemented(
    note = "a handler is an `async fn(TASK[, STATE][, Attempt]) -> Result<VALUE, ERROR>`"
)]
pub trait Handler<T, S, Form>: Send + Sync + 'static {
    #[doc(hidden)]
    fn call(&self, task: T, state: &S, attempt: Attempt)
    -> BoxFuture<'static, Result<(), Failure>>;
}

macro_rules! handler {
    ($form:ty; |$state:pat_param, $attempt:ident| $($type:ty = $value:expr),*) => {
        impl<T, S, H, F, R, E> Handler<T, S, $form> for H
        where
            T: Task,
            S: Clone,
            H: Fn(T $(, $type)*) -> F + Send + Sync + 'static,
            F: Future<Output = Result<R, E>> + Send + 'static,
            R: Serialize,
            E: Into<Failure>,
        {
            fn call(
                &self,
                task: T,
                $state: &S,
                $attempt: Attempt,
            ) -> BoxFuture<'static, Result<(), Failure>> {
                let work = self(task $(, $value)*);
                work.map(move |result| keep_result(&$attempt, result)).boxed()
            }
        }
    };
}

handler!([(); 0]; |_, attempt|);
handler!([(); 1]; |state, attempt| S = state.clone());
handler!([(); 2]; |_, attempt| Attempt = attempt.clone());
handler!([(); 3]; |state, attempt| S = state.clone(), Attempt = attempt.clone());

fn keep_result(
    attempt: &Attempt,
    result: Result<impl Serialize, impl Into<Failure>>,
) -> Result<(), Failure> {
    let value = result.map_err(Into::into)?;
    let Some(outputs) = attempt.outputs().filter(|outputs| outputs.takes_result) else {
        return Ok(());
    };

    let json = format::to_exact_json(&value).map_err(|error| {
        let reason = format!("the result has no form in JSON: {error}");
        // Another attempt would fail in the same way. But a saga would take that for a refusal.
        let is_saga_step = attempt.message().headers.contains_key(TICKET_HEADER);
        if is_saga_step { Failure::retry(reason) } else { Failure::reject(reason) }
    })?;
    // A handler that returns nothing can have set its result itself.
    if json.get() != "null" {
        *outputs.result.lock() = Some(json);
    }
    Ok(())
}
