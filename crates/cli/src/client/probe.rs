//! Finds out whether a request failed because its endpoint is not a gRPC server.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Effect;
use crate::failure::{Failure, Kind};

/// The HTTP/2 client preface and an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Replaces `failure` with a diagnosis if the endpoint rejects a plaintext HTTP/2 preface within
/// `limit`.
pub(super) async fn diagnose_non_grpc(
    failure: Failure,
    address: &str,
    effect: Effect,
    limit: Duration,
) -> Failure {
    let Ok(Some(response)) = timeout(limit, send_preface(address)).await else { return failure };
    let message = format!("{address} does not speak etcd's API (gRPC)");
    let not_grpc = Failure::new(Kind::Unreachable, message);
    match response[..] {
        // A SETTINGS frame.
        [0, _, _, 4] => failure,
        // A TLS alert.
        [0x15, 3, ..] => {
            not_grpc.cause("the server expects TLS").hint("write https:// before its address")
        }
        // A TLS server can respond to plaintext requests like this too.
        [b'H', b'T', b'T', b'P'] => not_grpc
            .cause("the server responds with HTTP/1")
            .hint("check the port; if that server uses TLS, write https:// before its address"),
        [] => {
            let cause = "the server closes connections without a response, as a peer port does";
            let hint = "use the client port, 2379 by default; for TLS write https://";
            match effect {
                Effect::Read => not_grpc.cause(cause).hint(hint),
                // A proxy does the same if its backend crashed after the write.
                Effect::Write => Failure::new(Kind::Unknown, failure.message)
                    .cause(cause)
                    .hint(format!("{hint}; if the address is right, the write may have happened")),
            }
        }
        _ => not_grpc
            .cause("the server responds in another protocol")
            .hint("check the port; for Redis or a database use --engine URL"),
    }
}

/// Sends the preface and returns up to four bytes of the response, or `None` if connecting fails.
async fn send_preface(address: &str) -> Option<Vec<u8>> {
    let mut stream = TcpStream::connect(address).await.ok()?;
    let mut response = Vec::new();
    // A reset is treated like a close: no more bytes arrive.
    let _ = stream.write_all(PREFACE).await;
    let _ = stream.take(4).read_to_end(&mut response).await;
    Some(response)
}
