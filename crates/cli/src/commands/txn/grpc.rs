//! The gRPC API of `althing txn serve`, which mirrors the HTTP API.

use std::time::Duration;

use althing::services::{Reply, Status as TransactionStatus};
use althing::{Error, ErrorKind};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tonic::{Request, Response, Status};

use self::protocol::transactions_server::{Transactions, TransactionsServer};
use self::protocol::{
    AnswerRequest, BeginRequest, FindRequest, ListResponse, Name, ReserveRequest, ReserveResponse,
    Settings, SubmitRequest, Transaction, WaitRequest,
};
use super::api::{Api, BODY_BYTES_MAX, TCC_TIMEOUT_DEFAULT, plan};
use super::listing::ListArguments;

#[allow(warnings, reason = "generated code")]
mod protocol {
    include!("../../../generated/althing.transactions.v1.rs");
}

/// The route that matches every gRPC method.
pub(super) const PATH: &str = "/althing.transactions.v1.Transactions/{method}";

/// Returns the gRPC service of the API.
pub(super) fn service(api: Api) -> TransactionsServer<Service> {
    TransactionsServer::new(Service(api)).max_decoding_message_size(BODY_BYTES_MAX)
}

pub(super) struct Service(Api);

type ApiResult<T> = Result<Response<T>, Status>;

fn to_status(error: Error) -> Status {
    let message = error.to_string();
    match error.kind() {
        ErrorKind::Input => Status::invalid_argument(message),
        ErrorKind::Busy | ErrorKind::Aborted => Status::failed_precondition(message),
        _ => Status::unavailable(message),
    }
}

fn not_found(id: &str) -> Status {
    Status::not_found(format!("there is no transaction {id}"))
}

fn forbid(objection: Option<String>) -> Result<(), Status> {
    objection.map_or(Ok(()), |message| Err(Status::permission_denied(message)))
}

fn parse_body(text: &str) -> Result<&RawValue, Status> {
    if text.is_empty() {
        return Ok(RawValue::NULL);
    }
    let wrong = |error| Status::invalid_argument(format!("the body is not valid JSON: {error}"));
    serde_json::from_str(text).map_err(wrong)
}

fn step_json(step: protocol::Step) -> Result<String, Status> {
    let undo = Some(step.undo).filter(|it| !it.is_empty());
    let fields = json!({ "do": step.r#do, "undo": undo, "after": step.after.map(|it| it.places) });
    branch_json(fields, step.settings, &step.body)
}

/// Completes the JSON of a step or a reservation. The body stays text, which keeps numbers exact.
fn branch_json(
    mut fields: Value,
    settings: Option<Settings>,
    body: &str,
) -> Result<String, Status> {
    let settings = settings.unwrap_or_default();
    fields["headers"] = json!(settings.headers);
    fields["timeout_seconds"] = json!(settings.timeout_seconds);
    fields["backoff_seconds"] = json!(Some(settings.backoff_seconds).filter(|it| !it.is_empty()));
    fields["attempts"] = json!(settings.attempts);
    fields["pivot"] = json!(settings.pivot);
    fields["refusals"] = json!(settings.refusals);
    fields["callback_seconds"] = json!(settings.callback_seconds);
    fields["inputs"] = json!(settings.inputs);
    Ok(format!(r#"{{"body":{},{}"#, parse_body(body)?, &fields.to_string()[1..]))
}

fn transaction_to_proto(found: &TransactionStatus) -> Transaction {
    let id = found.id.clone();
    let state = found.state.to_owned();
    Transaction { id, state, json: found.to_json() }
}

#[tonic::async_trait]
impl Transactions for Service {
    async fn submit(&self, request: Request<SubmitRequest>) -> ApiResult<()> {
        let (metadata, _, request) = request.into_parts();
        let SubmitRequest { id, steps, timeout_seconds, headers } = request;
        let steps = steps.into_iter().map(step_json).collect::<Result<Vec<_>, _>>()?;
        let steps = format!("[{}]", steps.join(","));
        let timeout = timeout_seconds.map(Duration::from_secs);
        let plan = plan(&steps, &json!(headers).to_string(), timeout, &metadata.into_headers());
        let plan = plan.map_err(to_status)?;
        forbid(self.0.targets.objection_to_plan(&plan))?;
        self.0.coordinator.start(&id, plan).await.map_err(to_status)?;
        Ok(Response::new(()))
    }

    async fn begin(&self, request: Request<BeginRequest>) -> ApiResult<()> {
        let BeginRequest { id, timeout_seconds } = request.into_inner();
        let timeout = timeout_seconds.map_or(TCC_TIMEOUT_DEFAULT, Duration::from_secs);
        self.0.coordinator.begin(&id, timeout).await.map_err(to_status)?;
        Ok(Response::new(()))
    }

    async fn reserve(&self, request: Request<ReserveRequest>) -> ApiResult<ReserveResponse> {
        let ReserveRequest { id, confirm, cancel, body, settings, name } = request.into_inner();
        let reservation = branch_json(
            json!({ "confirm": confirm, "cancel": cancel, "name": name }),
            settings,
            &body,
        )?;
        forbid(self.0.targets.objection_to_reservation(&reservation))?;
        let branch = self.0.coordinator.reserve_json(&id, &reservation).await.map_err(to_status)?;
        Ok(Response::new(ReserveResponse { branch: branch as u64 }))
    }

    async fn confirm(&self, request: Request<Name>) -> ApiResult<()> {
        self.0.coordinator.confirm(&request.into_inner().id).await.map_err(to_status)?;
        Ok(Response::new(()))
    }

    async fn cancel(&self, request: Request<Name>) -> ApiResult<()> {
        self.0.coordinator.cancel(&request.into_inner().id).await.map_err(to_status)?;
        Ok(Response::new(()))
    }

    async fn answer(&self, request: Request<AnswerRequest>) -> ApiResult<()> {
        let AnswerRequest { key, result, refusal } = request.into_inner();
        let reply =
            format!(r#"{{"result":{},"refusal":{}}}"#, parse_body(&result)?, json!(refusal));
        match self.0.coordinator.answer(&key, Reply::from_json(&reply).map_err(to_status)?).await {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                Err(Status::not_found(error.to_string()))
            }
            answered => answered.map(Response::new).map_err(to_status),
        }
    }

    async fn get(&self, request: Request<Name>) -> ApiResult<Transaction> {
        let id = request.into_inner().id;
        let found = self.0.coordinator.status(&id).await.map_err(to_status)?;
        Ok(Response::new(transaction_to_proto(&found.ok_or_else(|| not_found(&id))?)))
    }

    async fn wait(&self, request: Request<WaitRequest>) -> ApiResult<Transaction> {
        let WaitRequest { id, seconds } = request.into_inner();
        let found =
            self.0.coordinator.wait(&id, Duration::from_secs(seconds)).await.map_err(to_status)?;
        Ok(Response::new(transaction_to_proto(&found.ok_or_else(|| not_found(&id))?)))
    }

    async fn list(&self, _: Request<()>) -> ApiResult<ListResponse> {
        self.find(Request::new(FindRequest::default())).await
    }

    async fn find(&self, request: Request<FindRequest>) -> ApiResult<ListResponse> {
        let FindRequest { state, limit, after } = request.into_inner();
        let wanted = ListArguments {
            state,
            limit: limit.map(|it| it as usize),
            after,
            ..ListArguments::default()
        };
        let found = wanted.find(&self.0.coordinator).await.map_err(to_status)?;
        Ok(Response::new(ListResponse {
            transactions: found.iter().map(transaction_to_proto).collect(),
        }))
    }

    async fn forget(&self, request: Request<Name>) -> ApiResult<()> {
        let id = request.into_inner().id;
        if self.0.coordinator.forget(&id).await.map_err(to_status)? {
            return Ok(Response::new(()));
        }
        Err(not_found(&id))
    }

    async fn retry(&self, _: Request<()>) -> ApiResult<()> {
        self.0.coordinator.retry();
        Ok(Response::new(()))
    }
}
