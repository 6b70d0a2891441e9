//! Shards keys over memcached servers as libmemcached does. Starts five servers, stores keys, kills
//! one server, and shows that only its keys are lost.
//!
//! Install memcached, then run `cargo run -F servers --example memcached`.

mod client;
mod scenario;
mod server;

use std::error::Error;
use std::path::Path;

fn main() -> Result<(), Box<dyn Error>> {
    let report = scenario::run(Path::new("memcached"), 5, 2_000)?;
    for (server, keys) in &report.stored {
        println!("{server} stores {keys} keys");
    }
    println!("killed {}", report.killed);
    println!("{} keys are still readable, {} are lost", report.kept, report.lost);
    println!(
        "{} keys have a new owner among the remaining servers: {} lost keys, {} others",
        report.moved + report.moved_needlessly,
        report.moved,
        report.moved_needlessly
    );
    println!("after storing the lost keys again, {} keys are readable", report.found_again);
    Ok(())
}
