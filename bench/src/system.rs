//! The systems under test, and the command line of their nodes.

use std::path::PathBuf;
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;

use althing_testbed::Member;
use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;

use crate::Servers;
use crate::distance::HIDDEN_HOST;
use crate::security::Certificates;

/// A system under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Name {
    Althing,
    Etcd,
}

impl Name {
    pub(crate) const fn text(self) -> &'static str {
        match self {
            Self::Althing => "althing",
            Self::Etcd => "etcd",
        }
    }
}

/// A system and its server binary.
#[derive(Clone, Debug)]
pub(crate) struct System {
    pub(crate) name: Name,
    program: PathBuf,
    pub(crate) version: String,
    /// Further arguments for each node.
    arguments: Vec<String>,
    /// `None` without TLS and authentication.
    pub(crate) certificates: Option<Rc<Certificates>>,
    /// The time that is added to each round trip between two nodes.
    pub(crate) distance: Option<Duration>,
}

/// The storage quota. It is larger than any run writes.
const QUOTA_BYTES: u64 = 8 << 30;

impl System {
    /// Finds the binary and reads its version. If it is missing, the error says how to get it.
    pub(crate) fn find(name: Name, servers: &Servers) -> Result<Self> {
        let program = match name {
            Name::Althing => match &servers.althing {
                Some(program) => program.clone(),
                None => next_to_executable("althing")?,
            },
            Name::Etcd => servers.etcd.clone().unwrap_or_else(|| "etcd".into()),
        };
        let hint = match name {
            Name::Althing => "build it: cargo build --release -p althing-cli",
            Name::Etcd => {
                "install it (Debian: apt-get install etcd-server) or pass its path with --etcd"
            }
        };
        let output = Command::new(&program).arg("--version").output();
        let output = output.with_context(|| format!("cannot run {}; {hint}", program.display()))?;
        ensure!(output.status.success(), "`{} --version` failed; {hint}", program.display());
        let text = String::from_utf8_lossy(&output.stdout);
        let first = text.lines().next().unwrap_or_default();
        let version = first.rsplit(' ').next().unwrap_or_default().to_owned();
        Ok(Self {
            name,
            program,
            version,
            arguments: Vec::new(),
            certificates: None,
            distance: None,
        })
    }

    /// Returns the system with one more flag for each node.
    pub(crate) fn with_flag(&self, flag: &str, value: impl ToString) -> Self {
        let mut system = self.clone();
        system.arguments.extend([flag.to_owned(), value.to_string()]);
        system
    }

    pub(crate) fn at_distance(&self, round_trip: Duration) -> Self {
        Self { distance: Some(round_trip), ..self.clone() }
    }

    /// Returns the system with TLS and authentication.
    pub(crate) fn secured(&self) -> Result<Self> {
        let certificates = Certificates::create()?;
        let files: &[_] = match self.name {
            Name::Althing => {
                &[("tls-cert", "cert"), ("tls-key", "key"), ("client-ca", "ca"), ("peer-ca", "ca")]
            }
            Name::Etcd => &[
                ("cert-file", "cert"),
                ("key-file", "key"),
                ("trusted-ca-file", "ca"),
                ("peer-cert-file", "cert"),
                ("peer-key-file", "key"),
                ("peer-trusted-ca-file", "ca"),
            ],
        };
        let mut system = self.clone();
        system.arguments.extend(files.iter().map(|(flag, file)| certificates.flag(flag, file)));
        Ok(Self { certificates: Some(certificates.into()), ..system })
    }

    /// Returns the command that runs `member` of the cluster of `members`.
    ///
    /// Both systems fsync before each acknowledgement, and get a 1 s election timeout and 100 ms
    /// heartbeats. These are also their defaults. Each keeps its default snapshot policy.
    pub(crate) fn command(&self, member: &Member, members: &[Member]) -> Command {
        let quota = QUOTA_BYTES.to_string();
        let mut command = match self.name {
            Name::Althing => {
                let mut command = Command::new(&self.program);
                command.args(member.bootstrap_arguments(members)).args(["--quota", &quota]);
                command.args(["--election-timeout", "1s", "--heartbeat-interval", "100ms"]);
                command
            }
            Name::Etcd => {
                let scheme = if self.certificates.is_some() { "https" } else { "http" };
                let mut command = member.etcd_command_with(&self.program, members, [scheme; 2]);
                if self.certificates.is_some() {
                    command.args(["--client-cert-auth", "--peer-client-cert-auth"]);
                }
                command.args(["--quota-backend-bytes", &quota]);
                command.args(["--election-timeout", "1000", "--heartbeat-interval", "100"]);
                command
            }
        };
        command.args(&self.arguments);
        if self.distance.is_some() { behind_proxy(&command) } else { command }
    }
}

fn behind_proxy(command: &Command) -> Command {
    let mut hidden = Command::new(command.get_program());
    let mut is_peer_address = false;
    for word in command.get_args().map(|it| it.to_string_lossy()) {
        hidden.arg(if is_peer_address {
            word.replace("127.0.0.1", HIDDEN_HOST)
        } else {
            word.to_string()
        });
        is_peer_address = word.starts_with("--listen-peer");
    }
    hidden
}

fn next_to_executable(program: &str) -> Result<PathBuf> {
    let executable = std::env::current_exe().context("cannot find the path of this program")?;
    Ok(executable.with_file_name(program))
}
