//! Calls services over HTTP, and keeps one that hangs from taking all slots.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use althing_client::logging;
use althing_engine_api::clock;
use althing_engine_api::sync::Mutex;
use percent_encoding::percent_decode_str;
use reqwest::{Client, Response, StatusCode, Url};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use super::attempts::AttemptEvent;
use super::headers::Headers;
use super::request::Request;
use super::{Operation, metrics};
use crate::tasks::step::{RESULT_BYTES_MAX, StepAnswer};

/// One service gets at most the coordinator's slots divided by this number.
const SERVICE_SLOTS_DIVISOR: u32 = 4;
/// Calls wait for a busy service only if it has taken or answered one within this time.
const BUSY_SERVICE_SILENCE_MAX: Duration = Duration::from_secs(1);
/// Above this number of known services, the idle ones are forgotten.
const KNOWN_SERVICES_MAX: usize = 1024;
/// A shorter value is no secret, and hiding it would garble a reason.
const SECRET_BYTES_MIN: usize = 6;

pub(super) struct HttpCaller {
    client: Client,
    calls_max: usize,
    services: Mutex<BTreeMap<String, Arc<ServiceLimiter>>>,
}

struct ServiceLimiter {
    permits: Semaphore,
    /// When it last answered, or was idle, by [`clock::now`].
    responsive_at: Mutex<Duration>,
}

impl HttpCaller {
    pub(super) fn new(slots: u32) -> Self {
        althing_tls::ensure_default_provider();
        let builder = || Client::builder().redirect(reqwest::redirect::Policy::none());

        let client = builder().build().unwrap_or_else(|error| {
            let cause = root_cause(error);
            logging::warn!(cause, "calls to https:// services fail; install ca-certificates");
            builder().tls_certs_only([]).build().expect("this client loads no certificates")
        });

        Self {
            client,
            calls_max: slots.div_ceil(SERVICE_SLOTS_DIVISOR) as usize,
            services: Mutex::default(),
        }
    }

    /// Makes one attempt. Returns `None` if the service has too many unanswered calls.
    pub(super) async fn call(
        &self,
        url: Url,
        operation: Operation,
        request: Request,
    ) -> Option<AttemptEvent> {
        let service = self.limiter_for(&url);
        let _permit = service.acquire_permit().await?;

        let start = clock::now();
        let event = match self.post(url, operation, request).await {
            Ok(answer) => AttemptEvent::Answered(answer),
            Err(error) if error.is_timeout() => AttemptEvent::Overdue { is_queued: false },
            Err(error) => AttemptEvent::Answered(StepAnswer::Failed(root_cause(error))),
        };

        if matches!(event, AttemptEvent::Answered(_)) {
            *service.responsive_at.lock() = clock::now();
        }

        let label = match event {
            AttemptEvent::Answered(StepAnswer::Done(_)) => "done",
            AttemptEvent::Answered(StepAnswer::Refused(_)) => "refused",
            _ => "failed",
        };
        metrics::record_service_call(label, clock::since(start));
        Some(event)
    }

    async fn post(
        &self,
        url: Url,
        operation: Operation,
        Request { mut context, secrets, body, timeout }: Request,
    ) -> reqwest::Result<StepAnswer> {
        context.0.insert("content-type".to_owned(), "application/json".to_owned());
        context.0.extend(secrets.0.clone());

        let mut request = self.client.post(url.clone()).timeout(timeout).body(body);
        for (name, value) in context.0 {
            request = request.header(name, value);
        }
        let response = request.send().await?;

        Ok(match response.status() {
            status if status.is_success() => {
                let body = read_body(response).await;
                StepAnswer::Done(body.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
            }
            status @ StatusCode::CONFLICT if operation == Operation::Do => {
                let body = read_body(response).await;
                StepAnswer::Refused(match body.as_deref().map(String::from_utf8_lossy) {
                    Some(text) => redact_secrets(text.into_owned(), &url, &secrets),
                    None => format!("HTTP status {status}"),
                })
            }
            status => StepAnswer::Failed(format!("HTTP status {status}")),
        })
    }

    fn limiter_for(&self, url: &Url) -> Arc<ServiceLimiter> {
        let mut services = self.services.lock();
        if services.len() > KNOWN_SERVICES_MAX {
            services.retain(|_, service| Arc::strong_count(service) > 1);
        }

        let service = services.entry(url.authority().to_owned()).or_insert_with(|| {
            let permits = Semaphore::new(self.calls_max);
            Arc::new(ServiceLimiter { permits, responsive_at: Mutex::default() })
        });

        if Arc::strong_count(service) == 1 {
            *service.responsive_at.lock() = clock::now();
        }
        service.clone()
    }
}

impl ServiceLimiter {
    async fn acquire_permit(&self) -> Option<SemaphorePermit<'_>> {
        let remaining_wait =
            || BUSY_SERVICE_SILENCE_MAX.saturating_sub(clock::since(*self.responsive_at.lock()));
        let mut permit = pin!(self.permits.acquire());
        loop {
            match timeout(remaining_wait(), &mut permit).await {
                Ok(permit) => return permit.ok(),
                Err(_) if remaining_wait().is_zero() => return None,
                Err(_) => {}
            }
        }
    }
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

/// A service can quote the request in its reason, which operators see.
fn redact_secrets(reason: String, url: &Url, headers: &Headers) -> String {
    let query = url.query().unwrap_or_default().split('&').filter_map(|pair| pair.split_once('='));
    let of_url = query.map(|(_, value)| value).chain(url.password());
    let of_url =
        of_url.flat_map(|value| [value.into(), percent_decode_str(value).decode_utf8_lossy()]);
    let words =
        headers.0.values().flat_map(|value| value.split([' ', ';', '=', ','])).map(Into::into);
    let secrets = of_url.chain(words).filter(|secret| secret.len() >= SECRET_BYTES_MIN);

    let forms = secrets.flat_map(|secret| {
        let in_json = secret.replace('\\', r"\\").replace('"', r#"\""#);
        [in_json.replace('/', r"\/"), in_json, secret.into_owned()]
    });
    forms.fold(reason, |reason, secret| reason.replace(&secret, "***"))
}

/// Returns the innermost cause of an HTTP error, which is more specific than the error itself.
fn root_cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    let causes =
        std::iter::successors(Some(&error as &dyn std::error::Error), |cause| cause.source());
    causes.last().map_or_else(String::new, ToString::to_string)
}
