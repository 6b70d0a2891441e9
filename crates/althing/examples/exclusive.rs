//! Runs one worker at a time, on the engine that the URL selects:
//!
//! ```sh
//! cargo run -p althing --features redis --example exclusive -- redis://localhost
//! cargo run -p althing --features postgres --example exclusive -- postgres://localhost/app
//! cargo run -p althing --example exclusive -- mem:
//! ```
//!
//! This replaces the usual Redis pattern: set a key if absent, work, delete the key. Here the lease
//! is renewed during the work, the work stops if the lock is lost, a client cannot delete another
//! client's lock, and writes can carry a fencing token.

use std::error::Error;
use std::time::Duration;

use althing::{Althing, Token};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::args().nth(1).unwrap_or_else(|| "mem:".to_owned());
    let althing = Althing::connect(&url).await?;

    let lock = althing.lock("my_resource");
    let guard = lock.acquire().wait(Duration::from_secs(10)).await?;
    println!("acquired the lock, fencing token {}", guard.token());
    guard.run(work(guard.token())).await?;
    guard.release().await?;
    println!("released the lock");

    althing.close().await;
    Ok(())
}

async fn work(token: Token) {
    println!("working, and writing with token {token}");
    tokio::time::sleep(Duration::from_secs(1)).await;
}
