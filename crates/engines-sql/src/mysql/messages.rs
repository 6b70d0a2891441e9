//! Installs and calls the procedures of message queues, which are in `queues/routines.sql`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use althing_engine_api::queue::{BATCH_BYTES_MAX, MessageQueues, Outcome};
use althing_engine_api::{Error, ErrorKind};
use althing_macros::prove_send_once;
use async_trait::async_trait;

use super::driver::MySql;
use super::{StoredProcedures, migrations};
use crate::sql::message_requests::{GroupRequest, Request};
use crate::sql::messages::{self, MessageRoutines};
use crate::sql::migrations::Part;
use crate::sql::outbox::Dialect;
use crate::sql::unrelayed::OwnOutbox;
use crate::sql::wakeups::LocalWakeups;
use crate::sql::{Lane, Pool, Row, Value};

/// MariaDB converts a procedure's argument to text at each mention in a statement. A larger batch
/// locks its group for seconds on a busy server, and times out.
const MARIADB_SEND_BYTES_MAX: usize = 1 << 20;

/// Creates or migrates the tables and procedures.
pub(super) async fn open(server: &StoredProcedures) -> Result<Arc<dyn MessageQueues>, Error> {
    let StoredProcedures { pool, prefix, guarantees, .. } = server;
    // `SKIP LOCKED` and `JSON_TABLE` came with 10.6. Connecting refuses versions before 10.5.
    if guarantees.engine.starts_with("MariaDB 10.5.") {
        let message = format!("{} is too old for message queues", guarantees.engine);
        let hint = "upgrade to MariaDB 10.6 or newer";
        return Err(Error::new(ErrorKind::Unsupported, message).with_hint(hint));
    }
    migrations::run(pool, prefix, &migrations::series(Part::Queues)).await?;
    let outbox = OwnOutbox::new(Arc::new(pool.clone()), Dialect::MySql, prefix);
    let pool = pool.driver().for_galera_queues(prefix).map_or_else(|| pool.clone(), Pool::new);
    let is_mariadb = guarantees.engine.starts_with("MariaDB ");
    let procedures = Procedures { pool, prefix: prefix.clone(), is_mariadb };
    Ok(messages::open(procedures, LocalWakeups::default(), outbox))
}

#[derive(Debug)]
struct Procedures {
    pool: Arc<Pool<MySql>>,
    prefix: String,
    is_mariadb: bool,
}

#[async_trait]
#[prove_send_once]
impl MessageRoutines for Procedures {
    fn indexes_all_retries(&self) -> bool {
        false
    }

    async fn call(&self, request: Request) -> Result<Vec<Row>, Error> {
        let retries = retries_count_as_attempts(&request);
        let (mut routine, mut arguments) = request.encode();
        if let Some(is_counted) = retries {
            routine = "queue_retry";
            arguments.push(Value::Flag(is_counted));
        } else if routine == "queue_postpone" {
            routine = "queue_settle";
        }
        let (lists, mut arguments): (Vec<_>, Vec<_>) =
            arguments.into_iter().partition(|value| value.list_length().is_some());
        if let Some(length) = lists.first().and_then(Value::list_length) {
            arguments.extend(pack(&lists, length));
        }
        let placeholders = vec!["?"; arguments.len()].join(",");
        let version = match routine {
            "queue_send" | "queue_settle" => "_2",
            "queue_discard" | "queue_retries" | "queue_sweep" => "_4",
            _ => "",
        };
        let query = format!("CALL {}_{routine}{version}({placeholders})", self.prefix);
        self.pool.query(query, arguments, Lane::of(routine)).await
    }

    fn send_bytes_max(&self) -> usize {
        if self.is_mariadb { MARIADB_SEND_BYTES_MAX } else { BATCH_BYTES_MAX }
    }
}

/// Returns `None` unless the request stores a retry, which a procedure of its own also indexes.
fn retries_count_as_attempts(request: &Request) -> Option<bool> {
    let Request::Group(_, GroupRequest::Settle { outcomes, is_counted, .. }) = request else {
        return None;
    };
    let has_retry = outcomes.iter().any(|(_, outcome)| matches!(outcome, Outcome::Retry { .. }));
    has_retry.then_some(*is_counted)
}

/// Encodes lists as a JSON array of rows and one string of bytes, because a procedure takes no
/// arrays. A row holds each string as its start in the bytes, from 1, and its length. The start of
/// NULL is 0. Equal texts are stored once.
fn pack(lists: &[Value], length: usize) -> [Value; 2] {
    let mut json = String::from("[");
    let mut bytes = Vec::new();
    let mut starts = BTreeMap::new();
    for index in 0..length {
        json += if index == 0 { "[" } else { ",[" };
        for list in lists {
            let string = match list {
                Value::Numbers(numbers) => {
                    write!(json, "{},", numbers[index]).expect("a string accepts text");
                    continue;
                }
                Value::Texts(texts) => texts[index].as_deref().map(str::as_bytes),
                Value::Blobs(blobs) => blobs[index].as_deref(),
                _ => unreachable!("only lists are packed"),
            };
            let mut append = |string: &[u8]| {
                bytes.extend_from_slice(string);
                bytes.len() - string.len() + 1
            };
            let start = match (list, string) {
                (_, None) => 0,
                (Value::Texts(_), Some(text)) => {
                    *starts.entry(text).or_insert_with(|| append(text))
                }
                (_, Some(blob)) => append(blob),
            };
            let size = string.map_or(0, <[u8]>::len);
            write!(json, "{start},{size},").expect("a string accepts text");
        }
        json.pop();
        json.push(']');
    }
    [Value::Text(json + "]"), Value::Bytes(bytes)]
}
