//! The version of RabbitMQ, on which the safety of Althing's own queues depends.

use std::io;

use althing_engine_api::engine::Weakness;
use futures_util::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use lapin::protocol::connection::AMQPMethod;
use lapin::protocol::{AMQPClass, parse_class};

const PROTOCOL_HEADER: &[u8] = b"AMQP\x00\x00\x09\x01";
/// The largest frame before the limits are agreed.
const GREETING_BYTES_MAX: u32 = 8192;

/// Reads the version from the greeting on a new connection. Another product has none.
pub(super) async fn read(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
) -> io::Result<Option<String>> {
    stream.write_all(PROTOCOL_HEADER).await?;
    stream.flush().await?;
    let mut header = [0; 7];
    stream.read_exact(&mut header).await?;
    let [_kind, _, _, length @ ..] = header;
    // One more byte ends the frame.
    let mut frame = vec![0; u32::from_be_bytes(length).min(GREETING_BYTES_MAX) as usize + 1];
    stream.read_exact(&mut frame).await?;
    let Ok((_, AMQPClass::Connection(AMQPMethod::Start(start)))) = parse_class(&frame[..]) else {
        return Ok(None);
    };
    let property =
        |name| Some(start.server_properties.inner().get(name)?.as_long_string()?.to_string());
    let is_rabbitmq = property("product").is_some_and(|product| product.contains("RabbitMQ"));
    Ok(property("version").filter(|_| is_rabbitmq))
}

/// RabbitMQ 3 treats the delivery limit -1 as a real limit instead of "unlimited".
pub(super) fn weakness(version: &str) -> Option<Weakness> {
    version.starts_with("3.").then(|| Weakness {
        word: "rabbitmq-3",
        found: "version 3 drops the messages that a consumer has when it ends".to_owned(),
        remedy: "upgrade to RabbitMQ 4, name an existing queue with `queue=NAME`".to_owned(),
        is_grave: true,
    })
}
