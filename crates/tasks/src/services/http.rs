//! Calls services over HTTP, and reads their responses.

use std::time::Duration;

use althing_client::logging;
use althing_engine_api::clock;
use reqwest::header::RETRY_AFTER;
use reqwest::{Client, Response, StatusCode, Url};

use super::attempts::AttemptEvent;
use super::gate::{Endpoint, Gate, Patience};
use super::request::Request;
use super::secrets::text_without_secrets;
use super::{metrics, proxy};
use crate::tasks::step::{RESULT_BYTES_MAX, StepAnswer};

const RETRY_AFTER_MAX: Duration = Duration::from_hours(24);
/// How much of the body of an error a status shows.
const ERROR_TEXT_BYTES_MAX: usize = 300;

pub(super) struct HttpCaller {
    client: Client,
    pub(super) gate: Gate,
}

impl HttpCaller {
    pub(super) fn new(slots: u32) -> Self {
        althing_tls::ensure_default_provider();
        let proxies = proxy::from_environment();
        let builder = || {
            let direct = Client::builder().redirect(reqwest::redirect::Policy::none()).no_proxy();
            proxies.iter().cloned().fold(direct, reqwest::ClientBuilder::proxy)
        };

        let client = builder().build().unwrap_or_else(|error| {
            let cause = root_cause(error);
            logging::warn!(cause, "calls to https:// services fail; install ca-certificates");
            builder().tls_certs_only([]).build().expect("this client loads no certificates")
        });
        Self { client, gate: Gate::new(slots) }
    }

    /// Makes one attempt. Returns `None` if the service has too many unanswered calls.
    pub(super) async fn call(
        &self,
        url: Url,
        patience: Patience,
        request: Request,
    ) -> Option<AttemptEvent> {
        let pass = self.gate.admit(Endpoint::of(&url), patience).await?;

        let start = clock::now();
        let response = self.post(url, request).await;
        pass.end(response.is_ok());
        let event = match response {
            Ok(event) => event,
            Err(error) if error.is_timeout() => AttemptEvent::Overdue { is_queued: false },
            Err(error) if error.is_connect() || error.is_builder() => {
                AttemptEvent::Answered(StepAnswer::Failed(root_cause(error)))
            }
            Err(error) => AttemptEvent::Broken(root_cause(error)),
        };

        let label = match event {
            AttemptEvent::Answered(StepAnswer::Done(_)) | AttemptEvent::Accepted => "done",
            AttemptEvent::Answered(StepAnswer::Refused(_)) => "refused",
            _ => "failed",
        };
        metrics::record_service_call(label, clock::since(start));
        Some(event)
    }

    async fn post(&self, url: Url, request: Request) -> reqwest::Result<AttemptEvent> {
        let Request { mut context, secrets, body, timeout, refusals, has_callback } = request;
        context.0.insert("content-type".to_owned(), "application/json".to_owned());
        context.0.extend(secrets.0.clone());

        let mut request = self.client.post(url.clone()).timeout(timeout).body(body);
        for (name, value) in context.0 {
            request = request.header(name, value);
        }
        let response = request.send().await?;
        let status = response.status();
        let pause = retry_after(&response);
        let body = read_body(response).await;

        if status == StatusCode::ACCEPTED && has_callback {
            return Ok(AttemptEvent::Accepted);
        }
        if status.is_success() {
            let result = body.and_then(|bytes| serde_json::from_slice(&bytes).ok());
            return Ok(AttemptEvent::Answered(StepAnswer::Done(result)));
        }

        let text = body.map(|bytes| {
            text_without_secrets(&String::from_utf8_lossy(&bytes), Some(&url), &secrets)
        });
        Ok(match pause {
            _ if refusals.contains(&status.as_u16()) => {
                let reason = text.unwrap_or_else(|| describe_failure(status, None));
                AttemptEvent::Answered(StepAnswer::Refused(reason))
            }
            Some(pause) => AttemptEvent::Deferred(describe_failure(status, text), pause),
            None => AttemptEvent::Answered(StepAnswer::Failed(describe_failure(status, text))),
        })
    }
}

/// Reads the header in both its forms, seconds and a date.
fn retry_after(response: &Response) -> Option<Duration> {
    let value = response.headers().get(RETRY_AFTER)?.to_str().ok()?.trim();
    let pause = match value.parse::<f64>() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok()?,
        Err(_) => {
            httpdate::parse_http_date(value).ok()?.duration_since(clock::system_time()).ok()?
        }
    };
    Some(pause.min(RETRY_AFTER_MAX))
}

/// Returns one line.
fn describe_failure(status: StatusCode, text: Option<String>) -> String {
    if status.is_redirection() {
        return format!("HTTP status {status}: the coordinator follows no redirect");
    }
    let Some(text) = text else { return format!("HTTP status {status}") };
    let line = Vec::from_iter(text.split_whitespace()).join(" ");
    format!("HTTP status {status}: {}", &line[..line.floor_char_boundary(ERROR_TEXT_BYTES_MAX)])
}

/// Returns `None` if the body is empty, too large or cut off. The status counts all the same.
async fn read_body(mut response: Response) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.ok()? {
        body.extend_from_slice(&chunk);

        if body.len() > RESULT_BYTES_MAX {
            return None;
        }
    }
    Some(body).filter(|body| !body.trim_ascii().is_empty())
}

/// Returns the innermost cause of an HTTP error, which is more specific than the error itself.
fn root_cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    let causes =
        std::iter::successors(Some(&error as &dyn std::error::Error), |cause| cause.source());
    causes.last().map_or_else(String::new, ToString::to_string)
}
