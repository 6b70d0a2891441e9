//! Unary gRPC calls directly on HTTP/2.
//!
//! The load generator shares its cores with the servers. Through tonic's channel, a call costs it
//! as much time as it costs Althing, and the results would mostly measure the generator.

use anyhow::{Context as _, Result, ensure};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::client::SendRequest;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri, header};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// The size of the compression flag and the length that precede a message.
const PREFIX_BYTES: usize = 5;
/// The flow-control window of a connection and of a stream, as in tonic's channel.
const WINDOW_BYTES: u32 = 2 << 20;

/// A connection that calls one method. Clones share the connection.
#[derive(Clone, Debug)]
pub(crate) struct UnaryClient {
    sender: SendRequest<Bytes>,
    method: Uri,
    token: Option<HeaderValue>,
}

impl UnaryClient {
    /// Connects to `address`. `method` is a path such as `/etcdserverpb.KV/Put`.
    pub(crate) async fn connect(
        address: &str,
        method: &str,
        tls: Option<TlsConnector>,
        token: Option<HeaderValue>,
    ) -> Result<Self> {
        let stream = TcpStream::connect(address).await;
        let stream = stream.with_context(|| format!("cannot reach {address}"))?;
        stream.set_nodelay(true)?;
        let (scheme, sender) = match tls {
            Some(tls) => {
                let name = stream.peer_addr()?.ip().into();
                ("https", start_http2(tls.connect(name, stream).await?).await?)
            }
            None => ("http", start_http2(stream).await?),
        };
        Ok(Self { sender, method: format!("{scheme}://{address}{method}").parse()?, token })
    }

    pub(crate) async fn call<R: Message + Default>(&mut self, message: impl Message) -> Result<R> {
        let mut request = Request::new(());
        (*request.method_mut(), *request.uri_mut()) = (Method::POST, self.method.clone());
        let headers = request.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
        if let Some(token) = &self.token {
            headers.insert(HeaderName::from_static("token"), token.clone());
        }
        let mut body = BytesMut::with_capacity(PREFIX_BYTES + message.encoded_len());
        body.put_u8(0);
        body.put_u32(message.encoded_len().try_into()?);
        message.encode(&mut body)?;

        std::future::poll_fn(|context| self.sender.poll_ready(context)).await?;
        let (response, mut stream) = self.sender.send_request(request, false)?;
        stream.send_data(body.freeze(), true)?;
        let (head, mut stream) = response.await?.into_parts();
        let mut body = BytesMut::new();
        while let Some(data) = stream.data().await.transpose()? {
            stream.flow_control().release_capacity(data.len())?;
            body.put(data);
        }
        // An error can come without a body, and is then in the head.
        check_status(&stream.trailers().await?.unwrap_or(head.headers))?;
        ensure!(body.len() >= PREFIX_BYTES, "the response has no message");
        body.advance(PREFIX_BYTES);
        Ok(R::decode(body)?)
    }
}

async fn start_http2(
    stream: impl AsyncRead + AsyncWrite + Unpin + 'static,
) -> Result<SendRequest<Bytes>> {
    let mut settings = h2::client::Builder::new();
    settings.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
    let (sender, connection) = settings.handshake(stream).await?;
    // A failed connection fails its calls.
    tokio::task::spawn_local(connection);
    Ok(sender)
}

fn check_status(trailers: &HeaderMap) -> Result<()> {
    let status = trailers.get("grpc-status");
    let message = trailers.get("grpc-message");
    ensure!(status.is_some_and(|code| code == "0"), "gRPC status {status:?}: {message:?}");
    Ok(())
}
