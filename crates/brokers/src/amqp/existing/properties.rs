//! A message as the properties and headers that RabbitMQ's own clients write and read.

use althing_engine_api::queue::Message;
use althing_engine_api::{Error, ErrorKind};
use lapin::BasicProperties;
use lapin::types::{AMQPValue, FieldTable, ShortString};

use super::short;
use crate::broker::existing::{Fields, text};

type Getter = fn(&BasicProperties) -> &Option<ShortString>;
type Setter = fn(BasicProperties, ShortString) -> BasicProperties;

/// The headers that AMQP has a property for.
const PROPERTIES: [(&str, Getter, Setter); 6] = [
    ("app-id", BasicProperties::app_id, BasicProperties::with_app_id),
    ("content-encoding", BasicProperties::content_encoding, BasicProperties::with_content_encoding),
    ("content-type", BasicProperties::content_type, BasicProperties::with_content_type),
    ("correlation-id", BasicProperties::correlation_id, BasicProperties::with_correlation_id),
    ("reply-to", BasicProperties::reply_to, BasicProperties::with_reply_to),
    ("type", BasicProperties::kind, BasicProperties::with_type),
];
/// RabbitMQ treats these headers as additional routing keys.
const ROUTING: [&str; 2] = ["CC", "BCC"];
/// The earlier deliveries that count against the limit of a quorum queue.
pub(super) const DELIVERY_COUNT: &str = "x-delivery-count";
/// A copy starts without the counters of the original.
const COUNTERS: [&str; 2] = [DELIVERY_COUNT, "x-acquired-count"];

pub(super) fn write(fields: &Fields, message: &Message) -> Result<BasicProperties, Error> {
    let mut properties = BasicProperties::default();
    let mut table = FieldTable::default();
    for (name, value) in fields.headers(message)? {
        if ROUTING.contains(&name) {
            let message = format!("RabbitMQ reserves the header `{name}` for routing");
            return Err(Error::new(ErrorKind::Input, message).with_hint("rename it"));
        }
        table.insert(short(name.to_owned())?, AMQPValue::LongString(value.into()));
        let property = PROPERTIES.iter().find(|it| it.0.eq_ignore_ascii_case(name));
        if let Some(((.., set), value)) = property.zip(ShortString::try_new(value).ok()) {
            properties = set(properties, value);
        }
    }
    if let Some(id) = &message.id {
        properties = properties.with_message_id(short(id.clone())?);
    }
    Ok(properties.with_delivery_mode(2).with_headers(table))
}

/// Returns the properties of a copy of a received message, with more headers. It does not expire.
pub(super) fn copy(
    fields: &Fields,
    (original, message): (&BasicProperties, &Message),
    more: &[(&str, &str)],
) -> Result<BasicProperties, Error> {
    let properties = write(fields, message)?;
    let mut table = FieldTable::default();
    let kept = original.headers().iter().flatten().filter(|it| !ROUTING.contains(&it.0.as_str()));
    for (name, value) in properties.headers().iter().flatten().chain(kept) {
        if !COUNTERS.contains(&name.as_str()) {
            table.insert(name.clone(), value.clone());
        }
    }
    for (name, value) in more {
        table.insert((*name).into(), AMQPValue::LongString((*value).into()));
    }
    Ok(properties.with_headers(table))
}

/// A header that is a table or an array is left out.
pub(super) fn read(fields: &Fields, properties: &BasicProperties, body: Vec<u8>) -> Message {
    let mut message = Message::new(body);
    for (name, value) in properties.headers().iter().flatten() {
        if let Some(value) = scalar(value) {
            fields.read(&mut message, name.as_str(), &value);
        }
    }
    let as_text = |value: &ShortString| text(value.as_str().as_bytes());
    for (name, get, _) in PROPERTIES {
        if !message.headers.keys().any(|it| it.eq_ignore_ascii_case(name)) {
            message.headers.extend(get(properties).as_ref().map(|it| (name.into(), as_text(it))));
        }
    }
    let own = properties.message_id().as_ref().map(as_text).filter(|it| !it.is_empty());
    message.id = message.id.take().or(own);
    message
}

fn scalar(value: &AMQPValue) -> Option<Vec<u8>> {
    let shown: &dyn ToString = match value {
        AMQPValue::LongString(it) => return Some(it.as_bytes().to_vec()),
        AMQPValue::ByteArray(it) => return Some(it.as_slice().to_vec()),
        AMQPValue::ShortString(it) => it,
        AMQPValue::Boolean(it) => it,
        AMQPValue::ShortShortInt(it) => it,
        AMQPValue::ShortShortUInt(it) => it,
        AMQPValue::ShortInt(it) => it,
        AMQPValue::ShortUInt(it) => it,
        AMQPValue::LongInt(it) => it,
        AMQPValue::LongUInt(it) => it,
        AMQPValue::LongLongInt(it) => it,
        AMQPValue::Float(it) => it,
        AMQPValue::Double(it) => it,
        AMQPValue::Timestamp(it) => it,
        _ => return None,
    };
    Some(shown.to_string().into_bytes())
}
