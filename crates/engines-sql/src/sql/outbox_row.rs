//! Reads the message in a row of the outbox. Any program can write one, so nothing in it is
//! trusted.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_engine_api::engine::Wakes;
use althing_engine_api::queue::{BATCH_BYTES_MAX, GroupName, Message, QueueGuarantees};
use althing_engine_api::{EngineUrl, Error, ErrorKind};
use serde_json::Value as Json;

use super::{Row, take_prefix};

/// The start of the name of a [`store_header`].
const STORE_HEADER: &str = "althing-store(";

/// Returns the name of the header that marks a row as meant for the queues of `engine`, or `None`
/// if that is no SQL database. Applications with different prefixes share one outbox.
#[doc(hidden)]
pub fn store_header(engine: &EngineUrl) -> Option<String> {
    let is_sql = matches!(engine.scheme(), "postgres" | "postgresql" | "mysql" | "sqlite");
    let prefix = take_prefix(&mut engine.clone()).ok().filter(|_| is_sql)?;
    Some(store_header_of_prefix(&prefix))
}

pub(super) fn store_header_of_prefix(prefix: &str) -> String {
    format!("{STORE_HEADER}{prefix})")
}

/// Returns the size that a row may have. Only for a task is the engine of its queue known.
pub fn bytes_max(message: &Message) -> usize {
    let store = message.headers.keys().find(|name| name.starts_with(STORE_HEADER));
    let of_sql_engine = QueueGuarantees::complete(Wakes::Told).message_bytes_max;
    store.map_or(BATCH_BYTES_MAX, |name| of_sql_engine + Message::default().header(name, "").size())
}

/// Encodes headers for the column `headers`. Prefers lines, which people can read. Uses
/// JSON if lines would change a header, such as by trimming its spaces.
pub fn encode_headers(message: &Message) -> String {
    let lines = message.encode_headers();
    if decode_headers(&lines).is_ok_and(|it| it == message.headers) {
        return lines;
    }
    Json::from_iter(message.headers.clone()).to_string()
}

/// Takes a row of `select_oldest`, and returns the queue and the message.
pub(super) fn read_content(row: &mut Row) -> Result<(String, Message), Error> {
    let text = |column, name: &str| match row.optional_text(column) {
        Ok(text) => Ok(text.filter(|it| !it.is_empty())),
        Err(_) => Err(invalid(&format!("the column {name} is not UTF-8"))),
    };
    let queue = text(3, "queue")?.unwrap_or_default();
    GroupName::new(&queue, GroupName::DEFAULT)?;
    let mut headers = decode_headers(&text(7, "headers")?.unwrap_or_default())?;
    headers.retain(|name, _| !name.starts_with(STORE_HEADER));
    // Every copy of the row needs the same ID, and the queue would replace a generated one.
    let id = match text(4, "id")? {
        None => format!("outbox-{}-{}", row.number(9).unwrap_or(0), row.number(0)?),
        Some(id) if Message::is_generated_id(&id) => format!("outbox-{id}"),
        Some(id) => id,
    };
    let key = text(5, "order_key")?;
    let delay_ms = if row.is_null(6) { Ok(0) } else { row.number(6) };
    let delay_ms = delay_ms.map_err(|_| invalid("delay_ms is not a number"))?.try_into();
    let body = row.take_bytes(8).map_err(|_| invalid("the message exceeds 4 MiB"))?;
    // The delay runs from the time of writing.
    let age = row.duration(1).unwrap_or_default();
    let delay = Duration::from_millis(delay_ms.unwrap_or(0)).saturating_sub(age);
    let mut message = Message::new(body).id(id).delay(delay);
    (message.key, message.headers) = (key, headers);
    Ok((queue, message))
}

fn decode_headers(text: &str) -> Result<BTreeMap<String, String>, Error> {
    let text = text.trim_start_matches('\u{feff}').trim();
    if !text.starts_with(['{', '[', '"']) && text != "null" {
        let header = |line: &str| {
            let pair = line.split_once(':');
            let pair = pair.map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned()));
            pair.ok_or_else(|| invalid("the headers are neither JSON nor lines of `Name: value`"))
        };
        return text.lines().filter(|line| !line.trim().is_empty()).map(header).collect();
    }
    let object = match serde_json::from_str(text) {
        Ok(Json::Object(object)) => object,
        Ok(Json::Null) => return Ok(BTreeMap::new()),
        // This is how PHP encodes an empty map.
        Ok(Json::Array(items)) if items.is_empty() => return Ok(BTreeMap::new()),
        Ok(_) => return Err(invalid("the JSON of the headers is not an object")),
        Err(_) => return Err(invalid("the headers are not valid JSON")),
    };
    let header = |(name, value): (String, Json)| match value {
        Json::Null => None,
        Json::String(text) => Some(Ok((name, text))),
        Json::Bool(_) => Some(Ok((name, value.to_string()))),
        Json::Number(number) if !number.is_f64() => Some(Ok((name, number.to_string()))),
        // A float or an integer beyond 64 bits could lose digits in parsing.
        _ => Some(Err(invalid(&format!(
            "the header {name:?} must be a string, an integer or a boolean"
        )))),
    };
    object.into_iter().filter_map(header).collect()
}

fn invalid(message: &str) -> Error {
    Error::new(ErrorKind::Input, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_json_or_lines() {
        let expected = Message::default().header("type", "a: b").header("n", "7").headers;
        for text in [
            r#"{"type": "a: b", "n": 7, "absent": null}"#,
            "\u{feff} {\"n\":\"7\",\n\"type\":\"a: b\"}\n",
            "type:a: b\nn:7\n",
            "type: a: b \r\n\r\n n :\t7",
        ] {
            assert_eq!(decode_headers(text).ok().as_ref(), Some(&expected), "{text}");
        }
        for text in ["", " \n", "{}", "[]", "null"] {
            assert!(decode_headers(text).is_ok_and(|it| it.is_empty()), "{text}");
        }
        for text in ["a=b", "{'a': 'b'}", r#"{"a": {}}"#, r#"{"a": 1.10}"#, r#""{\"a\":1}""#, "[1]"]
        {
            assert!(decode_headers(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_headers_of_the_library_arrive_unchanged() {
        for (name, value) in [("a", "b"), ("a", ""), ("a", " b "), ("{a", "b"), ("\"", "\"")] {
            let message = Message::default().header(name, value);
            assert_eq!(decode_headers(&encode_headers(&message)).ok(), Some(message.headers));
        }
    }
}
