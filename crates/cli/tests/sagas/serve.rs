//! `althing txn serve` as its clients see it.

use std::process::Command;

use tempfile::TempDir;

use crate::Service;
use crate::support::{Background, althing, http};

/// A running coordinator.
struct Server {
    _process: Background,
    port: u16,
    folder: TempDir,
}

impl Server {
    fn start(variables: &[(&str, &str)]) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let mut command = txn(&folder, &["serve", "--listen", "127.0.0.1:0"]);
        command.envs(variables.iter().copied());
        let process = Background::of(command);
        let line = process.wait_for_error("/v1/transactions");
        let port = line.trim_end_matches("/v1/transactions").rsplit(':').next();
        let port = port.and_then(|port| port.parse().ok()).expect("a port");
        Self { _process: process, port, folder }
    }

    fn post(&self, path: &str, body: &str) -> u16 {
        http(self.port, "POST", &format!("/v1/transactions{path}"), body).expect("an answer").0
    }

    fn submit(&self, id: &str, steps: &str) -> u16 {
        self.post("", &format!(r#"{{"kind": "saga", "id": "{id}", "steps": [{steps}]}}"#))
    }
}

fn txn(folder: &TempDir, arguments: &[&str]) -> Command {
    let mut command = althing();
    command.current_dir(folder).arg("txn").args(arguments).args(["--engine", "sqlite:db"]);
    command
}

fn step(service: &Service, body: &str) -> String {
    format!(r#"{{"do": "{0}", "undo": "{0}", "body": {body}}}"#, service.url)
}

#[tokio::test(flavor = "multi_thread")]
async fn http_services_need_no_ca_certificates() {
    let service = Service::start().await;
    let server = Server::start(&[("SSL_CERT_FILE", "absent"), ("SSL_CERT_DIR", "absent")]);
    assert_eq!(server.submit("trip", &step(&service, "1")), 201);
    service.receives("1").await;
}
