//! The coordinator of sagas: its steps, its records on each engine, and its command and API.

mod access;
mod answers;
mod engines;
mod load;
mod reuse;
mod serve;
mod steps;
mod upgrade;

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use althing::Althing;
use althing::services::{Action, Coordinator, Plan, Status};
use axum::Router;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use tokio::net::TcpListener;
use tokio::sync::SetOnce;

use crate::support::TEST_TIMEOUT;

const BRIEF: Duration = Duration::from_millis(20);
const LONG: Duration = Duration::from_secs(9000);

/// Records its calls. It accepts each, except at the paths in [`respond`].
struct Service {
    url: String,
    calls: Arc<Mutex<Vec<Call>>>,
    /// Ends the calls to `/hang`.
    recovery: Arc<SetOnce<()>>,
}

#[derive(Clone, Debug)]
struct Call {
    path: String,
    headers: HeaderMap,
    body: String,
}

impl Service {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}/", listener.local_addr().expect("a local address"));
        let calls = Arc::<Mutex<Vec<Call>>>::default();
        let recorded = calls.clone();
        let recovery = Arc::new(SetOnce::new());
        let recovered = recovery.clone();
        let record = async move |uri: Uri, headers, body| {
            let call = Call { path: uri.path()[1..].to_owned(), headers, body };
            recorded.lock().expect("no panic").push(call.clone());
            respond(call, &recovered).await
        };
        tokio::spawn(axum::serve(listener, Router::new().fallback(record)).into_future());
        Self { url, calls, recovery }
    }

    fn at(&self, path: &str) -> String {
        format!("{}{path}", self.url)
    }

    fn step(&self, path: &str) -> Action {
        Action::new(self.at(path)).undo(self.at("undo"))
    }

    fn calls(&self) -> Vec<Call> {
        self.calls.lock().expect("no panic").clone()
    }

    fn calls_to(&self, path: &str) -> Vec<Call> {
        self.calls().into_iter().filter(|it| it.path == path).collect()
    }

    /// Waits for a call with exactly this body.
    async fn receives(&self, body: &str) {
        until(body, async || self.calls().iter().any(|it| it.body == body)).await;
    }
}

async fn respond(Call { path, headers, body }: Call, recovery: &SetOnce<()>) -> Response {
    let token = headers.get("authorization").and_then(|it| it.to_str().ok()).unwrap_or("anybody");
    let (first, rest) = path.split_once('/').unwrap_or((&path, ""));
    match first {
        "down" => StatusCode::SERVICE_UNAVAILABLE.into_response(),
        "refuse" => (StatusCode::CONFLICT, format!("no funds for {token:?}")).into_response(),
        "status" => (rest.parse::<StatusCode>().expect("a status"), format!("says\n  {token}"))
            .into_response(),
        "limited" => (StatusCode::TOO_MANY_REQUESTS, [("retry-after", body.trim_matches('"'))])
            .into_response(),
        "hang" => recovery.wait().await.into_response(),
        "echo" => body.into_response(),
        "whoami" => serde_json::json!({ "token": token }).to_string().into_response(),
        _ => StatusCode::OK.into_response(),
    }
}

async fn until(what: &str, is_so: impl AsyncFn() -> bool) {
    let began = Instant::now();
    while !is_so().await {
        assert!(began.elapsed() < TEST_TIMEOUT, "waiting for: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn running(althing: &Althing) -> Coordinator {
    let coordinator = Coordinator::new(althing);
    tokio::spawn(coordinator.clone().run());
    coordinator
}

fn plan(steps: impl IntoIterator<Item = Action>) -> Plan {
    steps.into_iter().fold(Plan::new(), Plan::step)
}

/// Waits for the end of a transaction, and checks its state.
async fn ends(coordinator: &Coordinator, id: &str, state: &str) -> Status {
    let status = coordinator.wait(id, TEST_TIMEOUT).await.expect("a response").expect(id);
    assert_eq!(status.state, state, "{status:?}");
    status
}

async fn status(coordinator: &Coordinator, id: &str) -> Status {
    coordinator.status(id).await.expect("a response").expect(id)
}

async fn fails_with(coordinator: &Coordinator, id: &str, error: &str) {
    let trouble = async || status(coordinator, id).await.transaction.trouble;
    until(error, async || trouble().await.iter().any(|it| it.error.contains(error))).await;
}

async fn keys(althing: &Althing, prefix: &str) -> usize {
    althing.kv().list(prefix).await.expect("a response").len()
}
