//! The stock of the shop in `crates/python/examples/checkout.py`: two tasks that its sagas call.
//!
//! ```sh
//! ALTHING_ENGINE=postgres://localhost/shop cargo run -F sqlx --example stock
//! ```

use std::error::Error;
use std::time::Duration;

use althing::tasks::Task;
use althing::transaction::Barrier;
use althing::work::{Attempt, Failure, Worker};
use sqlx::PgPool;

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

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::var("ALTHING_ENGINE")?;
    let pool = PgPool::connect(&url).await?;
    let tasks = althing::Althing::connect(&url).await?.tasks("stock");
    let handlers = tasks
        .handlers(pool)
        .handle(|it: Take, pool, attempt| add(it.item, -it.count, pool, attempt))
        .handle(|PutBack(it), pool, attempt| add(it.item, it.count, pool, attempt))
        .consumer(|it| it.lease(Duration::from_secs(5)));
    Ok(handlers.run(Worker::new(8)).await?)
}

async fn add(item: i32, count: i32, pool: PgPool, attempt: Attempt) -> Result<(), Failure> {
    let mut transaction = pool.begin().await?;
    if Barrier::of(&attempt)?.enter(&mut *transaction).await? {
        let update = "UPDATE stock SET count = count + $2 WHERE item = $1 AND count + $2 >= 0";
        let updated = sqlx::query(update).bind(item).bind(count).execute(&mut *transaction).await?;
        if updated.rows_affected() == 0 {
            // Dropping the transaction rolls the barrier's row back too.
            return Err(Failure::reject(format!("item {item} is sold out")));
        }
    }
    Ok(transaction.commit().await?)
}
