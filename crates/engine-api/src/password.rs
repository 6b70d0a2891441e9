//! Passwords that change while a program runs.

use std::io::{self, Read};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::{Arc, LazyLock};

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, TryFutureExt as _};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::task::spawn_blocking;

use crate::sync::Mutex;
use crate::{EngineUrl, Error, ErrorKind};

/// Maximum size of a file, and of a command's output.
const BYTES_MAX: u64 = 1 << 20;
const OPTION: &str = "password_source";

/// A URL has only a random number, so no URL from elsewhere can read a file or run a command.
static ATTACHED: LazyLock<Mutex<Vec<(u64, PasswordSource)>>> = LazyLock::new(Mutex::default);

/// Where each new connection to PostgreSQL, MySQL or Redis gets its password.
#[derive(Clone)]
pub struct PasswordSource(Origin);

#[derive(Clone)]
enum Origin {
    File(PathBuf),
    Command(String),
    Callback(Arc<dyn Fn() -> BoxFuture<'static, io::Result<String>> + Send + Sync>),
}

impl PasswordSource {
    /// The first line of a file.
    pub fn file(path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        Self(Origin::File(std::path::absolute(&path).unwrap_or(path)))
    }

    /// The first line that a command of `sh` prints.
    pub fn command(script: impl Into<String>) -> Self {
        Self(Origin::Command(script.into()))
    }

    /// The result of a function.
    pub fn callback<F, E>(function: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<String, E>> + Send + 'static,
        E: Into<Box<dyn std::error::Error + Send + Sync>> + 'static,
    {
        Self(Origin::Callback(Arc::new(move || function().map_err(io::Error::other).boxed())))
    }

    /// Returns a URL that takes its password from this source. It works wherever this process
    /// passes a URL to Althing. The process keeps each source until it exits.
    pub fn attach(&self, url: &str) -> String {
        let mut attached = ATTACHED.lock();
        let known = attached.iter().find(|(_, source)| source.is_same(self)).map(|it| it.0);
        let number = known.unwrap_or_else(rand::random);
        attached.extend(known.is_none().then(|| (number, self.clone())));
        let separator = if url.contains('?') { '&' } else { '?' };
        format!("{}{separator}{OPTION}={number}", url.trim_end())
    }

    /// Returns whether the engine of this scheme takes a source.
    #[doc(hidden)]
    pub fn suits(scheme: &str) -> bool {
        ["postgres", "mysql", "redis", "valkey"].iter().any(|start| scheme.starts_with(start))
    }

    /// Removes the source from a URL.
    #[doc(hidden)]
    pub fn take(url: &mut EngineUrl) -> Result<Option<Self>, Error> {
        let Some(number) = url.take(OPTION) else { return Ok(None) };
        if !Self::suits(url.scheme()) {
            let message = format!("`{}:` cannot change its password while it runs", url.scheme());
            return Err(Error::new(ErrorKind::Unsupported, message)
                .with_hint("pass the password itself, and restart when it changes"));
        }
        match ATTACHED.lock().iter().find(|(known, _)| number.parse() == Ok(*known)) {
            Some((_, source)) => Ok(Some(source.clone())),
            None => Err(Error::new(ErrorKind::Input, "the URL's password source is unknown here")
                .with_hint("attach the source in the process that connects")),
        }
    }

    pub(crate) async fn read(self) -> io::Result<String> {
        match self.0 {
            Origin::File(path) => spawn_blocking(|| first_line(std::fs::File::open(path)?)).await?,
            Origin::Command(script) => run(&script).await,
            Origin::Callback(function) => function().await,
        }
    }

    fn is_same(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (Origin::File(own), Origin::File(other)) => own == other,
            (Origin::Command(own), Origin::Command(other)) => own == other,
            (Origin::Callback(own), Origin::Callback(other)) => Arc::ptr_eq(own, other),
            _ => false,
        }
    }
}

/// Leaves out the text of a command, which can have a secret.
impl std::fmt::Debug for PasswordSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.0 {
            Origin::File(path) => write!(f, "the file {path:?}"),
            Origin::Command(_) => f.write_str("its command"),
            Origin::Callback(_) => f.write_str("its callback"),
        }
    }
}

/// Tokio's own processes would install a handler of SIGCHLD in the user's program.
async fn run(script: &str) -> io::Result<String> {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", script]).stdin(Stdio::null()).stdout(Stdio::piped()).process_group(0);
    let mut child = command.spawn()?;
    let running = scopeguard::guard(Pid::from_child(&child), |group| {
        let _ = kill_process_group(group, Signal::KILL);
    });
    let finish = move || {
        let line = first_line(child.stdout.take().expect("it is a pipe"));
        let status = child.wait()?;
        if status.success() { line } else { Err(io::Error::other(status.to_string())) }
    };
    let line = spawn_blocking(finish).await?;
    scopeguard::ScopeGuard::into_inner(running);
    line
}

fn first_line(from: impl Read) -> io::Result<String> {
    Ok(althing_text::read_text(from, BYTES_MAX)?.lines().next().unwrap_or_default().to_owned())
}
