//! Shows how a fencing token prevents a lost update.
//!
//! Two tellers each add 100 to an account under the same lock. The first reads the balance and is
//! then paused for longer than its lease, as by garbage collection or a suspended machine. The
//! second acquires the lock and deposits. The first then resumes between its last lock check and
//! its write.
//!
//! ```sh
//! cargo run -p althing --features sqlite --example fenced
//! cargo run -p althing --features sqlite --example fenced -- objects:FOLDER
//! cargo run -p althing --features sqlite,redis --example fenced -- redis://localhost
//! cargo run -p althing --features sqlite,postgres --example fenced -- postgres://localhost/app
//! ```
//!
//! The lock is in SQLite here, but any engine works. The outcome depends on the account's store: if
//! it compares tokens it rejects the late write, and otherwise it loses 100.

mod file;
mod objects;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "redis")]
mod redis;

use std::error::Error;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use althing::{Althing, Guard, Token};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// A store that holds the account.
trait Account {
    fn balance(&mut self) -> impl Future<Output = Result<i64>>;

    /// Writes a balance. Returns `false` if `token` is lower than a token of an earlier write.
    fn set(&mut self, balance: i64, token: Option<Token>) -> impl Future<Output = Result<bool>>;
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["teller", locks, store, is_fenced] => teller(locks, store, *is_fenced == "true").await,
        [] => run("").await,
        [store] => run(store).await,
        _ => Err("usage: fenced [STORE]".into()),
    }
}

/// Runs the scenario, first without tokens and then with them.
async fn run(store: &str) -> Result<()> {
    let folder = std::env::temp_dir().join(format!("althing-fenced-{}", std::process::id()));
    std::fs::create_dir_all(&folder)?;
    let result = run_both(&folder, store).await;
    std::fs::remove_dir_all(&folder)?;
    result
}

async fn run_both(folder: &Path, store: &str) -> Result<()> {
    let locks = format!("sqlite:{}", folder.join("locks.db").display());
    let file = format!("file:{}", folder.join("account").display());
    let store = if store.is_empty() { &file } else { store };
    for is_fenced in [false, true] {
        let balance = two_deposits(&locks, store, is_fenced).await?;
        let how = if is_fenced { "with tokens" } else { "without tokens" };
        println!(
            "{how}: two deposits of 100 were confirmed or refused, and the balance is {balance}\n"
        );
    }
    Ok(())
}

/// Makes both deposits and returns the final balance.
async fn two_deposits(locks: &str, store: &str, is_fenced: bool) -> Result<i64> {
    run_on(store, Operation::Reset).await?;
    let mut first = Command::new(std::env::current_exe()?)
        .args(["teller", locks, store, if is_fenced { "true" } else { "false" }])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut lines =
        BufReader::new(first.stdout.take().ok_or("the child process has no stdout")?).lines();
    println!(
        "first teller:  {}",
        lines.next().ok_or("the first teller exited before reading the balance")??
    );

    let althing = Althing::connect(locks).await?;
    println!("second teller: waits for the lock");
    let guard = althing.lock("account").acquire().await?;
    let outcome = run_on(store, Operation::Deposit { guard: &guard, is_fenced }).await?;
    println!("second teller: {outcome}");
    guard.release().await?;

    // Resume the first teller.
    drop(first.stdin.take());
    println!("first teller:  {}", lines.next().ok_or("the first teller exited before writing")??);
    first.wait()?;
    Ok(run_on(store, Operation::ReadBalance).await?.parse()?)
}

/// Runs the first teller, in a child process.
async fn teller(locks: &str, store: &str, is_fenced: bool) -> Result<()> {
    let althing = Althing::connect(locks).await?;
    let request = althing.lock("account").acquire().lease(Duration::from_secs(2));
    let guard = request.await?;
    println!("{}", run_on(store, Operation::PausedDeposit { guard: &guard, is_fenced }).await?);
    Ok(())
}

/// An operation on the account.
enum Operation<'a> {
    Reset,
    Deposit { guard: &'a Guard, is_fenced: bool },
    PausedDeposit { guard: &'a Guard, is_fenced: bool },
    ReadBalance,
}

/// Runs the operation on the account in `store`.
async fn run_on(store: &str, operation: Operation<'_>) -> Result<String> {
    match store.split_once(':') {
        Some(("file", path)) => operation.on(&mut file::File::new(path)).await,
        Some(("objects", folder)) => operation.on(&mut objects::Objects::new(folder)?).await,
        #[cfg(feature = "redis")]
        Some(("redis", _)) => operation.on(&mut redis::Redis::connect(store).await?).await,
        #[cfg(feature = "postgres")]
        Some(("postgres", _)) => operation.on(&mut postgres::Postgres::connect(store).await?).await,
        _ => Err(format!("unsupported store {store}; enable its cargo feature").into()),
    }
}

impl Operation<'_> {
    async fn on(self, account: &mut impl Account) -> Result<String> {
        let (guard, is_fenced, is_late) = match self {
            Self::Reset => {
                account.set(0, None).await?;
                return Ok("open".to_owned());
            }
            Self::ReadBalance => return Ok(account.balance().await?.to_string()),
            Self::Deposit { guard, is_fenced } => (guard, is_fenced, false),
            Self::PausedDeposit { guard, is_fenced } => (guard, is_fenced, true),
        };
        let balance = account.balance().await?;
        guard.check()?;
        if is_late {
            println!("has the lock (token {}), reads {balance}, and is stopped", guard.token());
            // Blocks the only thread until the parent closes stdin, so the lease is not renewed.
            std::io::stdin().lines().next();
        }
        let token = is_fenced.then(|| guard.token());
        let balance = balance + 100;
        Ok(if account.set(balance, token).await? {
            format!("writes {balance} (token {})", guard.token())
        } else {
            format!("is refused: its token {} is older than that of the last write", guard.token())
        })
    }
}
