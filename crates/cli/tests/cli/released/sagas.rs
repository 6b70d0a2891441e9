//! Finishes the sagas of a release, with a proxy that stands for their service.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use althing::transaction::Barrier;
use axum::Router;
use axum::http::HeaderMap;

use super::work::Stored;
use crate::support::Background;

impl Stored {
    pub(super) fn finish_sagas(&self) {
        let calls = Arc::new(Mutex::new(BTreeSet::new()));
        let recorded = calls.clone();
        let record = async move |headers: HeaderMap, body: String| {
            let [run, step, operation] = Barrier::HEADERS.map(|name| headers[name].to_str().ok());
            let id = run.and_then(|run| run.split('.').next());
            let call = Vec::from_iter([id, step, operation].into_iter().flatten()).join(" ");
            recorded.lock().expect("no panic").insert(format!("{call}, {} bytes", body.len()));
        };
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0"));
        let listener = listener.expect("a free port");
        let proxy = format!("http://{}", listener.local_addr().expect("an address"));
        runtime.spawn(axum::serve(listener, Router::new().fallback(record)).into_future());

        let mut serve = self.command("txn serve --listen 127.0.0.1:0 --retention 36500d");
        serve.env("ALTHING_HTTP_PROXY", proxy).env_remove("NO_PROXY").env_remove("no_proxy");
        let _coordinator = Background::of(serve);
        for id in ["finished", "half", "large", "new", "reserved"] {
            assert_eq!(self.json(&format!("txn show {id} --wait 1m"))["state"], "done", "{id}");
        }
        let undone = self.command("txn show undoing --wait 1m").output().expect("it runs");
        assert_eq!(undone.status.code(), Some(4), "{undone:?}");

        let expected = [
            "half 1 do, 4 bytes",
            "large 3 do, 40002 bytes",
            "new 0 do, 4 bytes",
            "reserved 0 confirm, 4 bytes",
            "undoing 0 undo, 4 bytes",
        ];
        assert_eq!(Vec::from_iter(calls.lock().expect("no panic").iter()), expected);
    }
}
