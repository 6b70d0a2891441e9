//! Parses a stream of concatenated JSON messages from a request body, like etcd's gateway.

use axum::body::Body;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Deserializer;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::json::parse;

/// Maximum size of one stream message in bytes. Watches and leases need a few hundred. The limit
/// also bounds the cost of reparsing an incomplete message after each chunk.
pub(super) const MESSAGE_BYTES_MAX: usize = 16 << 10;

/// Parses messages as they arrive. The stream ends at the end of the body or after the first error.
pub(super) fn read<Q>(body: Body) -> ReceiverStream<Result<Q, Status>>
where
    Q: DeserializeOwned + Default + Send + 'static,
{
    let (messages, stream) = mpsc::channel(1);
    althing_spawn::task(async move {
        if let Err(status) = parse_body(body, &messages).await {
            // The receiver may have been dropped.
            let _ = messages.send(Err(status)).await;
        }
    });
    ReceiverStream::new(stream)
}

async fn parse_body<Q>(body: Body, messages: &mpsc::Sender<Result<Q, Status>>) -> Result<(), Status>
where
    Q: DeserializeOwned + Default,
{
    let mut chunks = body.into_data_stream();
    let mut pending = Vec::new();
    loop {
        let chunk = tokio::select! {
            chunk = chunks.next() => chunk,
            () = messages.closed() => return Ok(()),
        };
        let Some(chunk) = chunk else { break };
        let chunk = chunk.map_err(|error| Status::cancelled(error.to_string()))?;
        // A chunk can contain many messages. Only the incomplete remainder counts against the
        // limit.
        pending.extend_from_slice(&chunk);
        let consumed = send_complete_messages(&pending, messages).await?;
        pending.drain(..consumed);
        if pending.len() > MESSAGE_BYTES_MAX {
            let why = format!("a stream message exceeds {MESSAGE_BYTES_MAX} bytes");
            return Err(Status::resource_exhausted(why));
        }
    }
    match pending.trim_ascii() {
        [] => Ok(()),
        _ => Err(Status::invalid_argument("the request body ends inside a message")),
    }
}

/// Sends all complete messages and returns the number of bytes consumed.
async fn send_complete_messages<Q>(
    pending: &[u8],
    messages: &mpsc::Sender<Result<Q, Status>>,
) -> Result<usize, Status>
where
    Q: DeserializeOwned + Default,
{
    let mut consumed = 0;
    loop {
        let mut values = Deserializer::from_slice(&pending[consumed..]).into_iter::<IgnoredAny>();
        match values.next() {
            None => return Ok(consumed),
            Some(Err(error)) if error.is_eof() => return Ok(consumed),
            Some(Err(error)) => return Err(Status::invalid_argument(error.to_string())),
            Some(Ok(IgnoredAny)) => {}
        }
        let end = consumed + values.byte_offset();
        let message = parse(pending[consumed..end].trim_ascii())?;
        if messages.send(Ok(message)).await.is_err() {
            return Ok(pending.len());
        }
        consumed = end;
    }
}

#[cfg(test)]
mod tests {
    use althing_etcd_api::etcdserverpb::LeaseKeepAliveRequest;
    use std::convert::Infallible;

    use super::*;

    async fn ids(chunks: &[&'static str]) -> (Vec<i64>, Option<String>) {
        let chunks: Vec<Result<&'static str, Infallible>> =
            chunks.iter().map(|chunk| Ok(*chunk)).collect();
        let body = Body::from_stream(tokio_stream::iter(chunks));
        let mut messages = read::<LeaseKeepAliveRequest>(body);
        let mut ids = Vec::new();
        while let Some(message) = messages.next().await {
            match message {
                Ok(message) => ids.push(message.id),
                Err(status) => return (ids, Some(status.message().to_owned())),
            }
        }
        (ids, None)
    }

    #[tokio::test]
    async fn messages_may_be_cut_and_joined_anywhere() {
        assert_eq!(ids(&[]).await, (vec![], None));
        assert_eq!(ids(&[r#"{"ID":1}"#]).await, (vec![1], None));
        let chunks = [r#"{"ID":1}{"I"#, r#"D":"2"}"#, "\n", r#" {"ID": 3} "#];
        assert_eq!(ids(&chunks).await, (vec![1, 2, 3], None));
    }

    #[tokio::test]
    async fn invalid_json_ends_the_stream_with_an_error() {
        for chunks in [&[r#"{"ID":1}]"#][..], &[r#"{"ID":1}{"ID"#], &[r#"{"ID":1}{"ID":[]}"#]] {
            let (found, error) = ids(chunks).await;
            assert_eq!(found, [1], "{chunks:?}");
            assert!(error.is_some_and(|error| !error.is_empty()), "{chunks:?}");
        }
    }

    #[tokio::test]
    async fn an_endless_message_is_cut_off() {
        let endless: &'static str = Box::leak("[".repeat(100_000).into_boxed_str());
        let (found, error) = ids(&[endless]).await;
        assert!(found.is_empty() && error.is_some(), "{error:?}");
        let long: &'static str = Box::leak(format!("\"{}", "x".repeat(100_000)).into_boxed_str());
        let (_, error) = ids(&[long]).await;
        assert!(error.is_some_and(|error| error.contains("exceeds")));
    }
}
