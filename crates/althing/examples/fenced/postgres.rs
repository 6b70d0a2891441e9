//! An account in PostgreSQL. A column stores the highest fencing token, and each update checks it.

use althing::Token;
use tokio_postgres::{Client, NoTls};

use crate::{Account, Result};

pub(crate) struct Postgres {
    client: Client,
}

impl Postgres {
    pub(crate) async fn connect(url: &str) -> Result<Self> {
        let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
        tokio::spawn(connection);
        client
            .batch_execute(
                "CREATE TABLE IF NOT EXISTS althing_example_account
                     (id int PRIMARY KEY, balance bigint NOT NULL, token bigint NOT NULL);
                 INSERT INTO althing_example_account VALUES (1, 0, 0) ON CONFLICT DO NOTHING",
            )
            .await?;
        Ok(Self { client })
    }
}

impl Account for Postgres {
    async fn balance(&mut self) -> Result<i64> {
        let query = "SELECT balance FROM althing_example_account WHERE id = 1";
        Ok(self.client.query_one(query, &[]).await?.get(0))
    }

    async fn set(&mut self, balance: i64, token: Option<Token>) -> Result<bool> {
        let token = token.and_then(|token| i64::try_from(token.number()).ok());
        let write = "UPDATE althing_example_account SET balance = $1, token = coalesce($2, token)
                     WHERE id = 1 AND token <= coalesce($2, token)";
        Ok(self.client.execute(write, &[&balance, &token]).await? == 1)
    }
}
