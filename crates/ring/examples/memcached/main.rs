//! Shards keys over memcached servers as libmemcached does. Starts five servers, stores keys, kills
//! one server, and shows that only its keys are lost.
//!
//! Install memcached, then run `cargo run -p althing-ring --example memcached`.

mod client;
mod server;
mod story;

use std::error::Error;
use std::path::Path;

fn main() -> Result<(), Box<dyn Error>> {
    let told = story::tell(Path::new("memcached"), 5, 2_000)?;
    for (server, keys) in &told.stored {
        println!("{server} stores {keys} keys");
    }
    println!("killed {}", told.killed);
    println!("{} keys are still readable, {} are lost", told.kept, told.lost);
    println!(
        "{} keys have a new owner among the remaining servers: {} lost keys, {} others",
        told.moved + told.moved_in_vain,
        told.moved,
        told.moved_in_vain
    );
    println!("after storing the lost keys again, {} keys are readable", told.found_again);
    Ok(())
}
