//! One worker at a time, on whichever engine the URL names:
//!
//! ```sh
//! cargo run -p althing --features redis --example exclusive -- redis://localhost
//! cargo run -p althing --features postgres --example exclusive -- postgres://localhost/app
//! cargo run -p althing --example exclusive -- mem:
//! ```
//!
//! It is the program that everybody writes first with Redis: set a key if it is absent, work,
//! delete the key. Here the lease is renewed while the work takes longer than thought, the work
//! stops when the lock is lost, nobody can delete the lock of another, and there is a token for
//! whatever is written to.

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
