//! A message as the record that Kafka's own clients write and read.

use std::sync::Arc;

use althing_engine_api::Error;
use althing_engine_api::queue::Message;
use rdkafka::Message as _;
use rdkafka::message::{BorrowedMessage, Header};
use rdkafka::producer::FutureRecord;

use crate::broker::existing::{Fields, Received, text};
use crate::kafka::client::headers;

pub(super) type Outgoing<'a> = FutureRecord<'a, [u8], [u8]>;

/// Where a received record is.
#[derive(Clone, Debug)]
pub(crate) struct Position {
    /// Counts the assignments of this consumer.
    pub(super) assignment: u64,
    pub(super) partition: i32,
    pub(super) offset: i64,
    /// The raw parts of the record, if the conversion to a message loses any of them.
    original: Option<Arc<Original>>,
}

#[derive(Debug)]
struct Original {
    key: Option<Vec<u8>>,
    headers: Vec<(String, Option<Vec<u8>>)>,
    is_tombstone: bool,
}

pub(super) fn write<'a>(
    topic: &'a str,
    fields: &Fields,
    message: &'a Message,
) -> Result<Outgoing<'a>, Error> {
    let mut record = FutureRecord::to(topic).payload(&message.body[..]);
    record.key = message.key.as_deref().map(str::as_bytes);
    let headers = fields.headers(message)?.map(|(name, value)| (name, Some(value.as_bytes())));
    Ok(with_headers(record, headers))
}

/// Returns a copy of a received record, with more headers.
pub(super) fn copy<'a>(
    topic: &'a str,
    fields: &Fields,
    (position, message): (&'a Position, &'a Message),
    more: &[(&str, &str)],
) -> Result<Outgoing<'a>, Error> {
    let record = match position.original.as_deref() {
        None => write(topic, fields, message)?,
        Some(Original { key, headers, is_tombstone }) => {
            let mut record = FutureRecord::to(topic);
            (record.key, record.payload) =
                (key.as_deref(), (!is_tombstone).then_some(&*message.body));
            with_headers(record, headers.iter().map(|(name, value)| (&**name, value.as_deref())))
        }
    };
    Ok(with_headers(record, more.iter().map(|(name, value)| (*name, Some(value.as_bytes())))))
}

fn with_headers<'a, 'b>(
    mut record: Outgoing<'a>,
    headers: impl Iterator<Item = (&'b str, Option<&'b [u8]>)>,
) -> Outgoing<'a> {
    for (key, value) in headers {
        let headers = record.headers.take().unwrap_or_default();
        record.headers = Some(headers.insert(Header { key, value }));
    }
    record
}

pub(super) fn read(
    record: &BorrowedMessage<'_>,
    fields: &Fields,
    assignment: u64,
) -> Received<Position> {
    let partition = record.partition();
    let offset = record.offset();
    let mut message = Message::new(record.payload().unwrap_or_default());
    message.key = record.key().filter(|key| !key.is_empty()).map(text);
    let same = |text: Option<&String>, bytes| text.map(String::as_bytes) == bytes;
    let mut is_whole = same(message.key.as_ref(), record.key());
    let mut count = 0;
    for Header { key: name, value } in headers(record) {
        fields.read(&mut message, name, value.unwrap_or_default());
        is_whole &=
            value.is_some() && same(message.headers.get(name).or(message.id.as_ref()), value);
        count += 1;
    }
    is_whole &= count == message.headers.len() + usize::from(message.id.is_some());
    let original = (!is_whole || record.payload().is_none()).then(|| {
        let headers = headers(record).map(|it| (it.key.to_owned(), it.value.map(<[u8]>::to_vec)));
        let key = record.key().map(<[u8]>::to_vec);
        let is_tombstone = record.payload().is_none();
        Arc::new(Original { key, headers: headers.collect(), is_tombstone })
    });
    // A topic that is created again repeats its offsets, so the ID includes the timestamp.
    message.id.get_or_insert_with(|| {
        let time = record.timestamp().to_millis().unwrap_or(0);
        format!("{}{partition}-{offset}-{time}", Message::GENERATED_ID_PREFIX)
    });
    Received {
        handle: Position { assignment, partition, offset, original },
        message,
        is_redelivered: false,
    }
}
