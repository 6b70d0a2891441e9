//! The HTTP service of one client connection: header checks, CORS, WebSocket upgrades and limits.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};

use althing_replication::runtime::connection_limit::Slot;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::Either;
use hyper::body::Incoming;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;
use tonic::body::Body;

use super::credentials::ClientAddress;
use super::response_memory::ResponseMemory;
use super::{
    CertificateName, RequestBody, ResponseFuture, Services, cors, gateway, traces, websocket,
};

/// Maximum number of request headers: three times what a browser behind two proxies sends. Headers
/// are cheap to send, but occupy memory until the whole request has arrived.
const HEADERS_MAX: usize = 64;

/// The properties of a connection that are attached to each of its requests.
pub(super) struct ClientInfo {
    pub(super) certificate: Option<CertificateName>,
    pub(super) address: Option<ClientAddress>,
}

/// Serves the requests of one connection.
pub(super) struct ConnectionService {
    services: Services,
    slot: Arc<Slot>,
    response_memory: Arc<ResponseMemory>,
    client: ClientInfo,
    /// Limits Lock and Campaign calls. If they occupied every stream, the Unlock that they wait for
    /// could never arrive.
    waiters: Arc<Semaphore>,
    /// The request that turned this connection into a WebSocket.
    upgrade: OnceLock<Box<Request<()>>>,
}

impl ConnectionService {
    pub(super) fn new(
        services: &Services,
        slot: &Arc<Slot>,
        response_memory: &Arc<ResponseMemory>,
        client: ClientInfo,
        streams: u32,
    ) -> Self {
        Self {
            services: services.clone(),
            slot: Arc::clone(slot),
            response_memory: Arc::clone(response_memory),
            client,
            waiters: Arc::new(Semaphore::new(streams as usize * 9 / 10)),
            upgrade: OnceLock::new(),
        }
    }

    /// Acquires a permit for a Lock or Campaign call. Other calls need none.
    fn acquire_waiter_permit<B>(
        &self,
        request: &Request<B>,
    ) -> Result<Option<OwnedSemaphorePermit>, Status> {
        /// The gRPC and gateway paths of calls that can wait for other clients.
        const BLOCKING_CALLS: [&str; 4] =
            [".Lock/Lock", ".Election/Campaign", "/lock/lock", "/election/campaign"];
        if !BLOCKING_CALLS.iter().any(|call| request.uri().path().ends_with(call)) {
            return Ok(None);
        }
        let permit = Arc::clone(&self.waiters).try_acquire_owned();
        permit.map(Some).map_err(|_| {
            let why = "too many lock and campaign requests are waiting on this connection; open \
                 another connection";
            Status::resource_exhausted(why)
        })
    }
}

impl hyper::service::Service<Request<Incoming>> for ConnectionService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn call(&self, request: Request<Incoming>) -> ResponseFuture {
        self.slot.mark_request_received();
        let origin = self.services.allowed_origins.request_origin_if_allowed(request.headers());
        let ready = |response| ResponseFuture::new(async { Ok(response) });
        let future = if let Some(rejection) = header_rejection(&request, origin.is_some()) {
            ready(rejection)
        } else if origin.is_some() && request.method() == Method::OPTIONS {
            ready(cors::preflight_response(request.headers()))
        } else if websocket::is_upgrade(&request) && !self.services.is_for_monitoring {
            let response = websocket::handshake_response(request.headers());
            if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                self.upgrade.get_or_init(|| Box::new(request.map(drop)));
            }
            ready(response)
        } else {
            self.dispatch(request.map(Either::Left))
        };
        match origin {
            Some(origin) => ResponseFuture::new(async {
                Ok(cors::add_allow_origin_header(origin, future.await?))
            }),
            None => future,
        }
    }
}

impl ConnectionService {
    /// Serves the WebSocket, if the connection was upgraded to one.
    pub(super) async fn serve_upgrade(&mut self) {
        if let Some(request) = self.upgrade.take() {
            // The box keeps the tasks of all other connections small.
            Box::pin(websocket::serve(*request, |request| self.dispatch(request))).await;
        }
    }

    /// Serves a request within the limits of this connection.
    fn dispatch(&self, mut request: Request<RequestBody>) -> ResponseFuture {
        let is_monitoring = request.method() != Method::POST;
        let begun = self
            .acquire_waiter_permit(&request)
            .and_then(|permit| Ok((permit, self.response_memory.begin_request(is_monitoring)?)));
        let (permit, call) = match begun {
            Ok(begun) => begun,
            Err(status) => {
                let rejection = gateway::error_response(request.headers(), status);
                return ResponseFuture::new(async { Ok(rejection) });
            }
        };
        if let Some(certificate) = &self.client.certificate {
            request.extensions_mut().insert(certificate.clone());
        }
        if let Some(address) = self.client.address {
            request.extensions_mut().insert(address);
        }
        let span = traces::request_span(&request);
        let mut response = self.services.dispatch(request).with_guard(call);
        if let Some(permit) = permit {
            let waiters = response;
            response = ResponseFuture::new(async move {
                let response = waiters.await;
                drop(permit);
                response
            });
        }
        if span.is_disabled() {
            response
        } else {
            ResponseFuture::new(traces::record_response(span, response))
        }
    }
}

/// Returns an error response if the request has too many headers or a forbidden origin.
fn header_rejection<B>(request: &Request<B>, is_origin_allowed: bool) -> Option<Response<Body>> {
    let is_foreign = !is_origin_allowed && request.headers().contains_key(header::ORIGIN);
    let is_call = matches!(*request.method(), Method::POST | Method::OPTIONS)
        || (websocket::is_upgrade(request)
            && !websocket::is_same_ip_or_localhost_origin(request.headers()));
    let (code, why) = if request.headers().len() > HEADERS_MAX {
        (StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "too many request headers")
    } else if is_foreign && is_call {
        (StatusCode::FORBIDDEN, "this browser origin is not allowed; add it to --cors")
    } else {
        return None;
    };
    let mut rejection = Response::new(Body::new(format!("{why}\n")));
    *rejection.status_mut() = code;
    let text = HeaderValue::from_static("text/plain; charset=utf-8");
    rejection.headers_mut().insert(header::CONTENT_TYPE, text);
    Some(rejection)
}
