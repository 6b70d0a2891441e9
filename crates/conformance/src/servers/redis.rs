//! Starts Redis from Debian's package, or Valkey.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;

use crate::operator::Product;
use crate::servers::{certificate, need};
use crate::{Deployment, Node, free_port};

/// Starts one server that fsyncs every write. Returns `None` if Redis is not installed.
pub fn redis() -> Option<Deployment> {
    redis_with(&[])
}

/// Like [`redis`], with extra command-line arguments.
pub fn redis_with(settings: &[&str]) -> Option<Deployment> {
    Some(RedisSetup::redis()?.with_settings(settings).single())
}

/// Starts a TLS-only server with a self-signed certificate, which the URL names as its CA.
pub fn redis_with_tls() -> Option<Deployment> {
    let mut setup = RedisSetup::redis()?.with_tls()?.with_settings(&["--tls-auth-clients", "no"]);
    setup.has_client_certificate = false;
    Some(setup.single())
}

/// The program and settings of the Redis servers of one deployment.
#[derive(Clone, Debug)]
pub struct RedisSetup {
    server: PathBuf,
    client: PathBuf,
    settings: Vec<String>,
    /// The folder of `certificate.pem` and `key.pem`, which all servers and clients use.
    certificates: Option<Arc<TempDir>>,
    has_client_certificate: bool,
    /// The time after which a silent server counts as failed.
    pub(super) patience: Duration,
}

impl RedisSetup {
    /// Selects Redis. Returns `None` if it is not installed.
    pub fn redis() -> Option<Self> {
        Some(Self::new(need("redis").find("redis-server")?, need("redis").find("redis-cli")?))
    }

    /// Selects Valkey. Returns `None` if it is not installed.
    pub fn valkey() -> Option<Self> {
        let program = |name| need("valkey").find(name);
        Some(Self::new(program("valkey-server")?, program("valkey-cli")?))
    }

    const fn new(server: PathBuf, client: PathBuf) -> Self {
        Self {
            server,
            client,
            settings: Vec::new(),
            certificates: None,
            has_client_certificate: true,
            // Neither a busy machine nor a restart causes a failover.
            patience: Duration::from_secs(15),
        }
    }

    /// Adds command-line arguments to each server, but not to sentinels.
    #[must_use]
    pub fn with_settings(mut self, settings: &[&str]) -> Self {
        self.settings.extend(settings.iter().map(|it| (*it).to_owned()));
        self
    }

    /// Makes a failover start two seconds after a failure.
    #[must_use]
    pub const fn with_quick_failover(mut self) -> Self {
        self.patience = Duration::from_secs(2);
        self
    }

    /// Requires TLS and a client certificate. Returns `None` if OpenSSL is not installed.
    pub fn with_tls(mut self) -> Option<Self> {
        self.certificates = Some(certificate()?.into());
        Some(self)
    }

    /// Starts one server.
    pub fn single(&self) -> Deployment {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let node = self.server(folder.path(), free_port(), &[]);
        let setup = self.clone();
        let started = Deployment::start(folder, vec![node], move |it| setup.url("", &it[0], &[]));
        if self.certificates.is_some() { started } else { started.of(Product::Redis) }
    }

    /// Runs the command-line client against `address`. Returns its output, which includes errors.
    pub fn command(&self, address: &str, words: &[&str]) -> String {
        let (host, port) = address.split_once(':').expect("host:port");
        let mut client = Command::new(&self.client);
        if let Some((certificate, key)) = self.certificate_files() {
            client.args(["--tls", "--cacert", &certificate, "--cert", &certificate, "--key", &key]);
        }
        let output = client.args(["-h", host, "-p", port]).args(words).output();
        let output = output.expect("the client runs");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim_end().to_owned()
    }

    /// Describes a server that fsyncs every write, with its data below `parent`.
    pub(super) fn server(&self, parent: &Path, port: u16, arguments: &[&str]) -> Node {
        let durable = ["--save", "", "--appendonly", "yes", "--appendfsync", "always"];
        let settings = self.settings.iter().map(String::as_str);
        let all: Vec<_> = durable.into_iter().chain(settings).collect();
        self.node(parent, port, "repl-diskless-sync-delay 0", &[&all, arguments].concat())
    }

    /// Describes a process with this configuration file, which it can rewrite.
    pub(super) fn node(&self, parent: &Path, port: u16, file: &str, arguments: &[&str]) -> Node {
        let name = format!("redis-{port}");
        let folder = parent.join(port.to_string());
        std::fs::create_dir(&folder).expect("the folder is new");
        let listening = match self.certificate_files() {
            Some((certificate, key)) => format!(
                "port 0\ntls-port {port}\ntls-cert-file {certificate}\ntls-key-file {key}\n\
                 tls-ca-cert-file {certificate}\ntls-replication yes\ntls-cluster yes"
            ),
            None => format!("port {port}"),
        };
        let path = folder.join("redis.conf");
        std::fs::write(&path, format!("bind 127.0.0.1\n{listening}\n{file}\n")).expect("a file");
        let mut command = Command::new(&self.server);
        command.current_dir(folder).arg(path).args(arguments);
        Node::new(parent, &name, format!("127.0.0.1:{port}"), command)
    }

    /// Returns a URL. `topology` is the end of its scheme.
    pub(super) fn url(&self, topology: &str, location: &str, options: &[&str]) -> String {
        let mut options: Vec<_> = options.iter().map(|it| (*it).to_owned()).collect();
        let mut scheme = "redis";
        if let Some((certificate, key)) = self.certificate_files() {
            scheme = "rediss";
            options.push(format!("ca={certificate}"));
            if self.has_client_certificate {
                options.push(format!("cert={certificate}&key={key}"));
            }
        }
        let url = format!("{scheme}{topology}://{location}?{}", options.join("&"));
        url.trim_end_matches('?').to_owned()
    }

    fn certificate_files(&self) -> Option<(String, String)> {
        let folder = self.certificates.as_ref()?.path().display();
        Some((format!("{folder}/certificate.pem"), format!("{folder}/key.pem")))
    }
}
