//! A pool of caches without a server: each node knows the owner of a key, also after a crash.
//!
//! Run it with `cargo run -p althing --features gossip --example pool`.

use std::time::Duration;

use althing::Gossip;
use futures_util::StreamExt as _;

#[tokio::main]
async fn main() -> Result<(), althing::Error> {
    let node = |name: &str| {
        let node = Gossip::builder(name, "127.0.0.1:0").tag("role", "cache");
        node.probe_interval(Duration::from_millis(200))
    };
    let a = node("a").join().await?;
    let seed = a.address().to_string();
    let b = node("b").seed(&seed).join().await?;
    let c = node("c").seed(&seed).join().await?;
    let show = || {
        let ring = c.ring();
        let owner = |key: u32| ring.owner(key.to_string()).cloned().unwrap_or_default();
        println!("owners of the keys 0 to 19: {}", (0..20).map(owner).collect::<String>());
    };

    let mut events = c.watch();
    for _ in 0..3 {
        events.next().await.inspect(|it| println!("{} {}", it.member.name, it.change.name()));
    }
    show();
    drop(b);
    events.next().await.inspect(|it| println!("{} {}", it.member.name, it.change.name()));
    // Only the keys of `b` have moved.
    show();
    c.leave().await;
    a.leave().await;
    Ok(())
}
