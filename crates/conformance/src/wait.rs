//! Waits for what a server or another process does in its own time.

use std::fmt::Display;
use std::io::{BufRead as _, BufReader};
use std::time::{Duration, Instant};

use althing_testbed::{Process, TEST_TIMEOUT};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// Retries `work` until it succeeds, for example while a server starts.
///
/// # Panics
/// Panics if it still fails after [`TEST_TIMEOUT`].
pub async fn retry<T, E: Display>(work: impl AsyncFn() -> Result<T, E>) -> T {
    let began = Instant::now();
    loop {
        match work().await {
            Ok(done) => return done,
            Err(error) => assert!(began.elapsed() < TEST_TIMEOUT, "timed out: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Polls `is_so` until it returns `true`. Panics with `failure` after [`TEST_TIMEOUT`].
pub async fn eventually(failure: &str, is_so: impl AsyncFn() -> bool) {
    retry(async || is_so().await.then_some(()).ok_or(failure)).await;
}

/// Returns the lines of a process as they arrive. Panics if its standard output is not piped.
pub fn output_lines(process: &mut Process) -> UnboundedReceiver<String> {
    let output = BufReader::new(process.stdout.take().expect("the stream is piped"));
    let (sender, lines) = unbounded_channel();
    std::thread::spawn(move || {
        output.lines().map_while(Result::ok).all(|it| sender.send(it).is_ok())
    });
    lines
}
