//! Carries the gateway's streams over a WebSocket (RFC 6455).
//!
//! The socket becomes an ordinary POST, so the same permissions and limits apply. Incoming messages
//! form the request body. Each line of the response becomes one text message.

use std::net::IpAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::{Sink, SinkExt as _, StreamExt as _};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header};
use http_body_util::{BodyExt as _, Either, StreamBody};
use hyper_util::rt::TokioIo;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tonic::Status;
use tonic::body::Body;

use super::json_stream::MESSAGE_BYTES_MAX;
use super::{RequestBody, ResponseFuture};

/// Longer messages are fragmented, because the write buffer is outside the memory budget.
const FRAGMENT_BYTES: usize = 16 << 10;
const READ_BUFFER_BYTES: usize = 1 << 10;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether the request opens a WebSocket on a streaming route.
pub(super) fn is_upgrade<B>(request: &Request<B>) -> bool {
    let is_websocket = |value: &HeaderValue| value.as_bytes().eq_ignore_ascii_case(b"websocket");
    request.method() == Method::GET
        && request.version() == Version::HTTP_11
        && request.headers().get(header::UPGRADE).is_some_and(is_websocket)
        && matches!(
            request.uri().path(),
            "/v3/watch" | "/v3beta/watch" | "/v3/lease/keepalive" | "/v3beta/lease/keepalive"
        )
}

/// Whether `Origin` is this server's address, which some WebSocket libraries send by default.
/// DNS names do not qualify, because a hostile page can rebind its name to this server.
pub(super) fn is_same_ip_or_localhost_origin(headers: &HeaderMap) -> bool {
    let origin = headers.get(header::ORIGIN).and_then(|it| Uri::try_from(it.as_bytes()).ok());
    let Some(origin) = origin.as_ref().and_then(Uri::authority) else { return false };
    let host = origin.host().trim_matches(['[', ']']);
    headers.get(header::HOST).is_some_and(|target| target == origin.as_str())
        && (host == "localhost" || host.parse::<IpAddr>().is_ok())
}

/// Responds to the opening handshake (section 4.2.2).
pub(super) fn handshake_response(headers: &HeaderMap) -> Response<Body> {
    const GUID: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
    const VERSION: &str = "13";
    let is_supported = headers.get(header::SEC_WEBSOCKET_VERSION).is_some_and(|it| it == VERSION);
    let mut response = Response::builder();
    if let Some(key) = headers.get(header::SEC_WEBSOCKET_KEY).filter(|_| is_supported) {
        let accept = digest(&SHA1_FOR_LEGACY_USE_ONLY, &[key.as_bytes(), GUID].concat());
        response = response
            .status(StatusCode::SWITCHING_PROTOCOLS)
            .header(header::CONNECTION, "Upgrade")
            .header(header::UPGRADE, "websocket")
            .header(header::SEC_WEBSOCKET_ACCEPT, STANDARD.encode(accept));
        if bearer_token(headers).is_some() {
            response = response.header(header::SEC_WEBSOCKET_PROTOCOL, "Bearer");
        }
    } else {
        response =
            response.status(StatusCode::BAD_REQUEST).header(header::SEC_WEBSOCKET_VERSION, VERSION);
    }
    response.body(Body::empty()).expect("the headers are valid")
}

/// Serves the socket that `request` opened until either side ends the stream.
pub(super) async fn serve(
    mut request: Request<()>,
    dispatch: impl FnOnce(Request<RequestBody>) -> ResponseFuture,
) {
    let Ok(connection) = hyper::upgrade::on(&mut request).await else { return };
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BUFFER_BYTES)
        .write_buffer_size(0)
        .max_write_buffer_size(4 * FRAGMENT_BYTES)
        .max_frame_size(Some(MESSAGE_BYTES_MAX))
        .max_message_size(Some(MESSAGE_BYTES_MAX));
    let socket =
        WebSocketStream::from_raw_socket(TokioIo::new(connection), Role::Server, Some(config));
    let (mut sink, mut messages) = socket.await.split();

    *request.method_mut() = Method::POST;
    if let Some(token) = bearer_token(request.headers()) {
        request.headers_mut().insert(header::AUTHORIZATION, token);
    }
    let (sender, body) = mpsc::channel::<Bytes>(1);
    let body = ReceiverStream::new(body).map(|data| Ok::<_, Status>(http_body::Frame::data(data)));
    let response = dispatch(request.map(|()| Either::Right(Body::new(StreamBody::new(body)))));
    let receive = async {
        while let Some(Ok(message)) = messages.next().await {
            if message.is_text() || message.is_binary() {
                // A failed call stops reading, but its error still has to reach the client.
                let _ = sender.send(message.into_data()).await;
            }
        }
    };
    tokio::select! {
        () = receive => {}
        _ = send_lines(response, &mut sink) => {}
    }
    // Closing a socket with unread input can discard the last message, so the input is drained.
    let close = async {
        if sink.close().await.is_ok() {
            while let Some(Ok(_)) = messages.next().await {}
        }
    };
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, close).await;
}

/// Browsers cannot set headers on a WebSocket. They offer the subprotocols `Bearer, TOKEN`.
fn bearer_token(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocols = headers.get(header::SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()?;
    protocols.strip_prefix("Bearer,")?.trim().parse().ok()
}

/// Sends each response line as one text message. The gateway never puts two lines into one body
/// frame.
async fn send_lines<S: Sink<Message> + Unpin>(
    future: ResponseFuture,
    sink: &mut S,
) -> Result<(), S::Error> {
    let Ok(response) = future.await;
    let mut body = response.into_body();
    let mut kind = Data::Text;
    while let Some(Ok(frame)) = body.frame().await {
        let Ok(mut data) = frame.into_data() else { break };
        while !data.is_empty() {
            let mut fragment = data.split_to(data.len().min(FRAGMENT_BYTES));
            let ends_line = fragment.ends_with(b"\n");
            fragment.truncate(fragment.len() - usize::from(ends_line));
            let is_final = ends_line || (data.is_empty() && http_body::Body::is_end_stream(&body));
            sink.send(Message::Frame(Frame::message(fragment, OpCode::Data(kind), is_final)))
                .await?;
            kind = if is_final { Data::Text } else { Data::Continue };
        }
    }
    Ok(())
}
