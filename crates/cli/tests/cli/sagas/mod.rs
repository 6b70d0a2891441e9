//! The coordinator of sagas: reused names, exact bodies, and its HTTP API.

mod reuse;
mod serve;

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::Router;
use tokio::net::TcpListener;

use crate::support;

/// A service that accepts every call and records its body.
struct Service {
    url: String,
    bodies: Arc<Mutex<Vec<String>>>,
}

impl Service {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}/", listener.local_addr().expect("a local address"));
        let bodies = Arc::<Mutex<Vec<String>>>::default();
        let recorded = bodies.clone();
        let record = async move |body: String| recorded.lock().expect("no panic").push(body);
        tokio::spawn(axum::serve(listener, Router::new().fallback(record)).into_future());
        Self { url, bodies }
    }

    /// Waits for a call with exactly this body.
    async fn receives(&self, body: &str) {
        let began = Instant::now();
        while !self.bodies.lock().expect("no panic").iter().any(|it| it == body) {
            assert!(began.elapsed() < support::TEST_TIMEOUT, "no {body} in {:?}", self.bodies);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}
