//! A web shop that saves an order and sends its task in one transaction. Start any number of it.
//!
//! ```sh
//! DATABASE_URL=postgres://localhost/shop cargo run -F sqlx --example shop 127.0.0.1:3000
//! curl -X POST localhost:3000/orders/1/250
//! ```

use std::error::Error;

use althing::outbox::Inbox;
use althing::tasks::{Task, Tasks};
use althing::work::{Attempt, Failure, Worker};
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::post;
use sqlx::PgPool;
use tokio::net::TcpListener;

const SCHEMA: &str = "
    SELECT pg_advisory_xact_lock(1);
    CREATE TABLE IF NOT EXISTS orders (id bigint PRIMARY KEY, billed bigint NOT NULL DEFAULT 0)";

#[derive(serde::Serialize, serde::Deserialize)]
struct Bill {
    order: i64,
    cents: i64,
}

impl Task for Bill {
    const NAME: &str = "shop.bill";
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::var("DATABASE_URL")?;
    let pool = PgPool::connect(&url).await?;
    sqlx::raw_sql(SCHEMA).execute(&pool).await?;

    let tasks = althing::Althing::connect(&url).await?.tasks("billing");
    tasks.create_outbox().await?;
    let worker = Worker::new(8);
    let working = tokio::spawn(tasks.handlers(pool.clone()).handle(bill).run(worker.clone()));

    let listener = TcpListener::bind(std::env::args().nth(1).ok_or("name an address")?).await?;
    println!("{}", listener.local_addr()?);
    let routes = axum::Router::new().route("/orders/{id}/{cents}", post(order));
    let stop = async move {
        let _ = tokio::signal::ctrl_c().await;
        worker.stop();
    };
    let serving =
        axum::serve(listener, routes.with_state((pool, tasks))).with_graceful_shutdown(stop);
    // An error of the worker ends the program, so that it cannot pass unnoticed.
    let working = async { Ok::<_, Box<dyn Error>>(working.await??) };
    tokio::try_join!(working, async { Ok(serving.await?) }).map(drop)
}

async fn order(
    State((pool, tasks)): State<(PgPool, Tasks)>,
    Path((order, cents)): Path<(i64, i64)>,
) -> Result<(), (StatusCode, String)> {
    let save = async {
        let mut transaction = pool.begin().await?;
        tasks.send(&Bill { order, cents }).within(&mut transaction).await?;
        let insert = sqlx::query("INSERT INTO orders (id) VALUES ($1)");
        insert.bind(order).execute(&mut *transaction).await?;
        Ok::<_, Box<dyn Error>>(transaction.commit().await?)
    };
    save.await.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}

async fn bill(task: Bill, pool: PgPool, attempt: Attempt) -> Result<(), Failure> {
    assert!(task.cents > 0, "an order has no price");
    let mut transaction = pool.begin().await?;
    // A replica can die after the commit, and the task then runs again.
    if Inbox::new("billing").accept(&mut transaction, attempt.message()).await? {
        let update = sqlx::query("UPDATE orders SET billed = billed + $1 WHERE id = $2");
        update.bind(task.cents).bind(task.order).execute(&mut *transaction).await?;
    }
    Ok(transaction.commit().await?)
}
