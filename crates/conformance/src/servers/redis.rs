//! Starts Redis from Debian's package.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::free_port;
use crate::servers::tool;
use crate::{Deployment, Node};

/// Starts one server that fsyncs every write. Returns `None` if Redis is not installed.
pub fn redis() -> Option<Deployment> {
    redis_with(&[])
}

/// Like [`redis`], with extra command-line arguments.
pub fn redis_with(settings: &[&str]) -> Option<Deployment> {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let port = free_port();
    let mut node = server_command(folder.path())?;
    node.args(["--port", &port.to_string()]).args(settings);
    Some(start(folder, port, node, |address| format!("redis://{address}")))
}

/// Starts a TLS-only server with a self-signed certificate, which the URL names as its CA.
pub fn redis_with_tls() -> Option<Deployment> {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let port = free_port();
    let mut node = server_command(folder.path())?;
    let made = Command::new(tool("openssl", "openssl")?)
        .current_dir(folder.path())
        .args(["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1"])
        .args(["-nodes", "-keyout", "key.pem", "-out", "certificate.pem", "-days", "2"])
        .args(["-subj", "/CN=redis", "-addext", "subjectAltName=IP:127.0.0.1"])
        .args(["-addext", "basicConstraints=critical,CA:FALSE"])
        .output();
    assert!(made.as_ref().is_ok_and(|made| made.status.success()), "{made:?}");
    node.args(["--port", "0", "--tls-port", &port.to_string(), "--tls-auth-clients", "no"]);
    node.args(["--tls-cert-file", "certificate.pem", "--tls-key-file", "key.pem"]);
    node.args(["--tls-ca-cert-file", "certificate.pem"]);
    let ca = folder.path().join("certificate.pem").display().to_string();
    Some(start(folder, port, node, move |address| format!("rediss://{address}?ca={ca}")))
}

/// Returns the command with the options that all servers share.
fn server_command(folder: &Path) -> Option<Command> {
    let mut command = Command::new(tool("redis-server", "redis-server")?);
    command.current_dir(folder).args(["--bind", "127.0.0.1", "--save", ""]);
    command.args(["--appendonly", "yes", "--appendfsync", "always"]);
    Some(command)
}

fn start(
    folder: TempDir,
    port: u16,
    command: Command,
    url: impl Fn(&str) -> String + Send + Sync + 'static,
) -> Deployment {
    let node = Node::new(folder.path(), "redis", format!("127.0.0.1:{port}"), command);
    Deployment::start(folder, vec![node], move |addresses| url(&addresses[0]))
}
