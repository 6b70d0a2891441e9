//! An account in a Redis hash with the balance and the highest fencing token. A script compares and
//! writes atomically.

use althing::Token;
use redis::Script;
use redis::aio::MultiplexedConnection;

use crate::{Account, Result};

const KEY: &str = "althing-example:account";

const SET: &str = "
    local greatest = tonumber(redis.call('HGET', KEYS[1], 'token') or '0')
    local token = tonumber(ARGV[2]) or greatest
    if token < greatest then return 0 end
    redis.call('HSET', KEYS[1], 'balance', ARGV[1], 'token', string.format('%.0f', token))
    return 1";

pub(crate) struct Redis {
    connection: MultiplexedConnection,
}

impl Redis {
    pub(crate) async fn connect(url: &str) -> Result<Self> {
        let connection = redis::Client::open(url)?.get_multiplexed_async_connection().await?;
        Ok(Self { connection })
    }
}

impl Account for Redis {
    async fn balance(&mut self) -> Result<i64> {
        let mut query = redis::cmd("HGET");
        Ok(query.arg(KEY).arg("balance").query_async(&mut self.connection).await?)
    }

    async fn set(&mut self, balance: i64, token: Option<Token>) -> Result<bool> {
        let token = token.map_or_else(String::new, |token| token.to_string());
        let set = Script::new(SET);
        Ok(set.key(KEY).arg(balance).arg(token).invoke_async(&mut self.connection).await?)
    }
}
