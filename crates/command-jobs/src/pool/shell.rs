//! Starts this program on another machine, and brings it there if necessary.
//!
//! The only remote command is `sh`, so no login shell parses anything. It reads `start.sh`, then
//! the program, and then becomes the link.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, Join};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::program::Program;
use super::{CONNECTION_CLOSED, Login, StopReason, slurm};
use crate::host::{AGENT_VERSION, AGENT_VERSION_FLAG};
use crate::link::wire::{CHUNK_BYTES, WireReader};

/// The exit codes of `start.sh`.
const EXIT_CODE_CRASHED: i32 = 70;
const EXIT_CODE_UNFIT_HOST: i32 = 71;
/// The exit code if the agent that the machine must have does not start.
const EXIT_CODE_NO_AGENT: i32 = 72;
/// The exit code if the user's setup command fails.
const EXIT_CODE_SETUP_FAILED: i32 = 73;
/// Maximum wait for each step of the start.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum wait for an exit: after the link has broken, and while the other side cleans up.
const EXIT_TIMEOUT: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(6));
/// How much a login may print before the dialogue, and how much of its standard error is kept.
const TEXT_BYTES_MAX: (u64, usize) = (1 << 20, 2048);
/// What `ssh` prints if another try could only lock the account.
const LOGIN_REFUSALS: [&str; 3] =
    ["Permission denied (", "Host key verification failed", "Too many authentication failures"];

/// Limits the uploads at the same time. More would share the network, and let no machine start
/// sooner.
static UPLOAD_PERMITS: Semaphore = Semaphore::const_new(4);

/// The local process of `ssh` or `srun`. Dropping it kills that.
pub(super) struct Shell {
    exit: Shared<BoxFuture<'static, Exit>>,
    /// Where the machine has this program.
    pub(super) program: String,
}

/// The standard streams of the process on the other machine.
pub(super) type Connection = Join<BufReader<ChildStdout>, ChildStdin>;

#[derive(Clone, Copy)]
pub(crate) enum Agent<'a> {
    /// This program, with arguments that need no quotes. The machine may have it at `path`.
    Own { arguments: &'a str, path: &'a str },
    /// Shell code that starts an installed agent, and itself prints the line `starting`.
    Installed(&'a str),
}

#[derive(Clone, Default)]
struct Exit {
    code: Option<i32>,
    errors: String,
}

impl Shell {
    /// `setup` is shell code that runs first.
    pub(super) async fn start(
        login: &Login,
        setup: Option<&str>,
        agent: Agent<'_>,
    ) -> Result<(Self, Connection), StopReason> {
        let program = &login.command[0];
        let mut command =
            if login.is_node { slurm::slurm_command(program) } else { Command::new(program) };
        // Ctrl-C must leave the link open until the commands have ended.
        command.args(&login.command[1..]).process_group(0).kill_on_drop(true);
        let child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let mut child =
            child.map_err(|error| StopReason::Unfit(format!("cannot run `{program}`: {error}")))?;

        let mut to = child.stdin.take().expect("it is a pipe");
        let mut from = BufReader::new(child.stdout.take().expect("it is a pipe"));
        let exit = AbortOnDropHandle::new(althing_spawn::task(collect_exit(child)));
        let exit = exit.map(Result::unwrap_or_default).boxed().shared();

        let start = async {
            if let Some(code) = setup {
                run_setup_code(code, &mut from, &mut to).await?;
            }
            match agent {
                Agent::Installed(code) => start_installed(code, &mut from, &mut to).await,
                Agent::Own { arguments, path } => {
                    start_own_program(login, (arguments, path), &mut from, &mut to).await
                }
            }
        };

        match start.await {
            Ok(said) => {
                let program = said.strip_prefix("starting|").unwrap_or_default().to_owned();
                Ok((Self { exit, program }, tokio::io::join(from, to)))
            }
            Err(error) => {
                drop(to);
                Err(timeout(EXIT_TIMEOUT.0, exit).await.unwrap_or_default().stop_reason(&error))
            }
        }
    }

    pub(super) fn has_crashed(&self) -> impl Future<Output = bool> + Send + use<> {
        let exit = self.exit.clone();
        async move {
            let exit = timeout(EXIT_TIMEOUT.0, exit).await;
            exit.is_ok_and(|exit| exit.code == Some(EXIT_CODE_CRASHED))
        }
    }

    /// Waits for the exit, and returns its reason if it has one.
    pub(super) async fn wait_for_exit(self) -> Option<String> {
        let exit = timeout(EXIT_TIMEOUT.1, self.exit).await.ok()?;
        match exit.code {
            _ if exit.errors.contains("DUE TO TIME LIMIT") => {
                Some("its time limit has passed; a task must fit into --time of sbatch".to_owned())
            }
            Some(0) => None,
            Some(EXIT_CODE_CRASHED) => Some("its process has died".to_owned()),
            _ => exit.last_line().map(str::to_owned),
        }
    }
}

impl Exit {
    fn last_line(&self) -> Option<&str> {
        self.errors
            .lines()
            .map(|line| line.trim().trim_end_matches('.'))
            .rfind(|line| !line.is_empty())
    }

    fn stop_reason(&self, error: &io::Error) -> StopReason {
        let said = self.last_line().unwrap_or(CONNECTION_CLOSED);
        let install = |why: &str| {
            let version = env!("CARGO_PKG_VERSION");
            StopReason::Unfit(format!(
                "cannot bring this program there: {why}; install althing {version} on it"
            ))
        };

        match error.kind() {
            io::ErrorKind::Unsupported => install(&error.to_string()),
            io::ErrorKind::TimedOut => StopReason::Unreachable("it does not answer".to_owned()),
            _ if self.code == Some(EXIT_CODE_UNFIT_HOST) => install(said),
            _ if self.code == Some(EXIT_CODE_NO_AGENT) => StopReason::Unfit(format!(
                "its worker does not start (choose its Python with `python=`): {said}"
            )),
            _ if self.code == Some(EXIT_CODE_SETUP_FAILED) => {
                StopReason::Unfit(match self.last_line() {
                    Some(said) => format!("its --setup has failed: {said}"),
                    None => "its --setup has failed".to_owned(),
                })
            }
            _ if LOGIN_REFUSALS.iter().any(|refusal| self.errors.contains(refusal)) => {
                StopReason::Unfit(format!(
                    "{said}; `ssh` must log in without a prompt, so check the host's key once, \
                     and use ssh-agent or ControlMaster"
                ))
            }
            _ => StopReason::Unreachable(said.to_owned()),
        }
    }
}

async fn collect_exit(mut child: Child) -> Exit {
    let mut stderr = child.stderr.take().expect("it is a pipe");
    let mut tail = Vec::new();
    let mut read = async || {
        while let Ok(1..) = stderr.read_buf(&mut tail).await {
            tail.drain(..tail.len().saturating_sub(TEXT_BYTES_MAX.1));
        }
    };
    tokio::select! {
        _ = child.wait() => {}
        () = read() => {}
    }

    // The master of `ControlPersist` can keep the pipe open.
    let _ = timeout(Duration::from_millis(100), read()).await;
    let code = child.wait().await.ok().and_then(|status| status.code());
    Exit { code, errors: String::from_utf8_lossy(&tail).into_owned() }
}

/// Replaces the remote shell with one that has the variables which `code` exports.
async fn run_setup_code(
    code: &str,
    from: &mut BufReader<ChildStdout>,
    to: &mut ChildStdin,
) -> io::Result<()> {
    // The input is the dialogue, which neither the profile nor `code` may read.
    let script = format!(
        "trap 'exit {EXIT_CODE_SETUP_FAILED}' EXIT; printf '\\nalthing-says began\\n'; \
         eval \"$1\" >&2 3<&- && printf '\\nalthing-says ended\\n' && exec sh <&3 3<&-"
    );

    // Only a login shell has `module`, and `source` needs bash.
    let line = format!(
        "exec \"$(command -v bash || echo sh)\" -l -c {} setup {} 3<&0 </dev/null\n",
        quote(&script),
        quote(code)
    );

    to.write_all(line.as_bytes()).await?;
    read_announcement(from).await?;

    // It can install programs, which takes any time.
    from.fill_buf().await?;
    read_announcement(from).await.map(drop)
}

async fn start_installed(
    code: &str,
    from: &mut BufReader<ChildStdout>,
    to: &mut ChildStdin,
) -> io::Result<String> {
    // The shell reads a whole line before it runs any of it.
    let line = format!(
        "trap : HUP INT TERM; sh -c {} && exit; [ $? -gt 128 ] && exit {EXIT_CODE_CRASHED}; \
         exit {EXIT_CODE_NO_AGENT}\n",
        quote(code)
    );
    to.write_all(line.as_bytes()).await?;
    read_announcement(from).await
}

fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Returns what `start.sh` has said last.
async fn start_own_program(
    login: &Login,
    (arguments, path): (&str, &str),
    from: &mut BufReader<ChildStdout>,
    to: &mut ChildStdin,
) -> io::Result<String> {
    let program = Program::current_executable()?;
    let variables = [
        ("version", AGENT_VERSION),
        ("version_flag", AGENT_VERSION_FLAG),
        ("arguments", arguments),
        ("crash_code", &EXIT_CODE_CRASHED.to_string()),
        ("unfit_code", &EXIT_CODE_UNFIT_HOST.to_string()),
        ("size", &program.size.to_string()),
        ("build", &program.build),
        ("srun", if login.is_node { include_str!("srun.sh") } else { "" }),
        ("own", program.path.to_str().filter(|_| login.is_node).unwrap_or(path)),
    ];
    let assign = |(name, value): (&str, &str)| format!("{name}={}\n", quote(value));
    to.write_all((variables.map(assign).concat() + include_str!("start.sh")).as_bytes()).await?;

    let said = read_announcement(from).await?;
    let ["lacking", system, library, unpacker] = Vec::from_iter(said.split('|'))[..] else {
        return Ok(said);
    };

    program.require_runnable_on(system, library)?;
    let compressed = if unpacker.is_empty() { None } else { program.compressed().await };
    match compressed {
        Some(bytes) => upload(bytes, &format!("{} gzip -d", bytes.len()), to).await?,
        None => upload(program.open().await?, &format!("{} cat", program.size), to).await?,
    }
    read_announcement(from).await
}

/// Returns what `start.sh` says next. A login can print anything before that.
async fn read_announcement(from: &mut BufReader<ChildStdout>) -> io::Result<String> {
    let mut lines = from.take(TEXT_BYTES_MAX.0).split(b'\n');
    while let Some(line) = timeout(STEP_TIMEOUT, lines.next_segment()).await?? {
        if let Some(said) = line.strip_prefix(b"althing-says ") {
            return Ok(String::from_utf8_lossy(said).into_owned());
        }
    }
    Err(io::ErrorKind::UnexpectedEof.into())
}

/// The `title` has the size of the `program`, and the command that unpacks it.
async fn upload(mut program: impl WireReader, title: &str, to: &mut ChildStdin) -> io::Result<()> {
    let _turn = UPLOAD_PERMITS.acquire().await;
    to.write_all(format!("{title}\n").as_bytes()).await?;

    let mut chunk = vec![0; CHUNK_BYTES];
    while let count @ 1.. = program.read(&mut chunk).await? {
        timeout(STEP_TIMEOUT, to.write_all(&chunk[..count])).await??;
    }
    Ok(())
}
