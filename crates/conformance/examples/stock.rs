//! The stock of the shop in `crates/python/examples/checkout.py`: two tasks that its sagas call.
//!
//! ```sh
//! ALTHING_ENGINE=postgres://localhost/shop cargo run -F sqlx --example stock
//! ```

use std::error::Error;
use std::time::Duration;

use althing::tasks::Task;
use althing::transaction::{Barrier, Connection};
use althing::work::{Attempt, Failure, Worker};
use sqlx::{MySqlPool, PgPool};

#[derive(serde::Serialize, serde::Deserialize)]
struct Take {
    item: i32,
    count: i32,
}

/// An undo gets the arguments of its step.
#[derive(serde::Serialize, serde::Deserialize)]
struct PutBack(Take);

impl Task for Take {
    const NAME: &str = "take";
}

impl Task for PutBack {
    const NAME: &str = "put_back";
}

#[derive(Clone)]
enum Pool {
    Postgres(PgPool),
    MySql(MySqlPool),
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::var("ALTHING_ENGINE")?;
    let pool = match url.starts_with("mysql") {
        true => Pool::MySql(MySqlPool::connect(&url).await?),
        false => Pool::Postgres(PgPool::connect(&url).await?),
    };
    let tasks = althing::Althing::connect(&url).await?.tasks("stock");
    let handlers = tasks
        .handlers(pool)
        .handle(|it: Take, pool, attempt| add(it.item, -it.count, pool, attempt))
        .handle(|PutBack(it), pool, attempt| add(it.item, it.count, pool, attempt))
        .consumer(|it| it.lease(Duration::from_secs(5)));
    Ok(handlers.run(Worker::new(8)).await?)
}

async fn add(item: i32, count: i32, pool: Pool, attempt: Attempt) -> Result<(), Failure> {
    let barrier = Barrier::of(&attempt)?;
    match pool {
        Pool::Postgres(pool) => {
            barrier.once(pool.acquire().await?, async |db| change(db, item, count).await).await?
        }
        Pool::MySql(pool) => {
            barrier.once(pool.acquire().await?, async |db| change(db, item, count).await).await?
        }
    };
    Ok(())
}

/// Runs in the barrier's transaction, which a refusal rolls back.
async fn change(db: &mut impl Connection, item: i32, count: i32) -> Result<(), Failure> {
    db.run(&format!("UPDATE stock SET count = count + {count} WHERE item = {item}")).await?;
    let is_sold_out = format!("SELECT 1 FROM stock WHERE item = {item} AND count < 0");
    if db.run(&is_sold_out).await?.is_empty() {
        return Ok(());
    }
    Err(Failure::reject(format!("item {item} is sold out")))
}
