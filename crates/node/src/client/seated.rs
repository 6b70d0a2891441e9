//! The HTTP service of one client connection: header checks, CORS, WebSocket upgrades and limits.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};

use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::Either;
use hyper::body::Incoming;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;
use tonic::body::Body;

use super::credentials::ClientAddress;
use super::outgoing::Outgoing;
use super::{Answer, CertificateName, RequestBody, Services, cors, gateway, traces, websocket};
use crate::places::Place;

/// Maximum number of request headers: three times what a browser behind two proxies sends. Headers
/// are cheap to send, but occupy memory until the whole request has arrived.
const FIELDS_MAX: usize = 64;

/// Serves the requests of one connection.
pub(super) struct Seated {
    services: Services,
    place: Arc<Place>,
    outgoing: Arc<Outgoing>,
    certificate: Option<CertificateName>,
    address: Option<ClientAddress>,
    /// Limits Lock and Campaign calls. If they occupied every stream, the Unlock that they wait for
    /// could never arrive.
    waiting: Arc<Semaphore>,
    /// The request that turned this connection into a WebSocket.
    upgrade: OnceLock<Box<Request<()>>>,
}

impl Seated {
    pub(super) fn new(
        services: &Services,
        place: &Arc<Place>,
        outgoing: &Arc<Outgoing>,
        (certificate, address): (Option<CertificateName>, Option<ClientAddress>),
        streams: u32,
    ) -> Self {
        Self {
            services: services.clone(),
            place: Arc::clone(place),
            outgoing: Arc::clone(outgoing),
            certificate,
            address,
            waiting: Arc::new(Semaphore::new(streams as usize * 9 / 10)),
            upgrade: OnceLock::new(),
        }
    }

    /// Acquires a permit for a Lock or Campaign call. Other calls need none.
    fn turn<B>(&self, request: &Request<B>) -> Result<Option<OwnedSemaphorePermit>, Status> {
        /// The gRPC and gateway paths of calls that can wait for other clients.
        const WAITING: [&str; 4] =
            [".Lock/Lock", ".Election/Campaign", "/lock/lock", "/election/campaign"];
        if !WAITING.iter().any(|call| request.uri().path().ends_with(call)) {
            return Ok(None);
        }
        let turn = Arc::clone(&self.waiting).try_acquire_owned();
        turn.map(Some).map_err(|_| {
            let why = "too many lock and campaign requests are waiting on this connection; open \
                 another connection";
            Status::resource_exhausted(why)
        })
    }
}

impl hyper::service::Service<Request<Incoming>> for Seated {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Answer;

    fn call(&self, request: Request<Incoming>) -> Answer {
        self.place.asked();
        let origin = self.services.allowed_origins.find(request.headers());
        let ready = |response| Answer::new(async { Ok(response) });
        let answer = if let Some(refusal) = refusal(&request, origin.is_some()) {
            ready(refusal)
        } else if origin.is_some() && request.method() == Method::OPTIONS {
            ready(cors::preflight(request.headers()))
        } else if websocket::is_upgrade(&request) && !self.services.is_for_monitoring {
            let response = websocket::handshake(request.headers());
            if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                self.upgrade.get_or_init(|| Box::new(request.map(drop)));
            }
            ready(response)
        } else {
            self.dispatch(request.map(Either::Left))
        };
        match origin {
            Some(origin) => Answer::new(async { Ok(cors::allow(origin, answer.await?)) }),
            None => answer,
        }
    }
}

impl Seated {
    /// Serves the WebSocket, if the connection was upgraded to one.
    pub(super) async fn serve_upgrade(&mut self) {
        if let Some(request) = self.upgrade.take() {
            // The box keeps the tasks of all other connections small.
            Box::pin(websocket::serve(*request, |request| self.dispatch(request))).await;
        }
    }

    /// Serves a request within the limits of this connection.
    fn dispatch(&self, mut request: Request<RequestBody>) -> Answer {
        let is_page = request.method() != Method::POST;
        let begun = self.turn(&request).and_then(|turn| Ok((turn, self.outgoing.begin(is_page)?)));
        let (turn, call) = match begun {
            Ok(begun) => begun,
            Err(status) => {
                let refusal = gateway::refused(request.headers(), status);
                return Answer::new(async { Ok(refusal) });
            }
        };
        if let Some(certificate) = &self.certificate {
            request.extensions_mut().insert(certificate.clone());
        }
        if let Some(address) = self.address {
            request.extensions_mut().insert(address);
        }
        let span = traces::span(&request);
        let mut answer = self.services.dispatch(request).to(call);
        if let Some(turn) = turn {
            let waiting = answer;
            answer = Answer::new(async move {
                let answered = waiting.await;
                drop(turn);
                answered
            });
        }
        if span.is_disabled() { answer } else { Answer::new(traces::follow(span, answer)) }
    }
}

/// Returns an error response if the request has too many headers or a forbidden origin.
fn refusal<B>(request: &Request<B>, is_origin_allowed: bool) -> Option<Response<Body>> {
    let is_foreign = !is_origin_allowed && request.headers().contains_key(header::ORIGIN);
    let is_call = matches!(*request.method(), Method::POST | Method::OPTIONS)
        || (websocket::is_upgrade(request) && !websocket::is_same_origin(request.headers()));
    let (code, why) = if request.headers().len() > FIELDS_MAX {
        (StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "too many request headers")
    } else if is_foreign && is_call {
        (StatusCode::FORBIDDEN, "this browser origin is not allowed; add it to --cors")
    } else {
        return None;
    };
    let mut refusal = Response::new(Body::new(format!("{why}\n")));
    *refusal.status_mut() = code;
    let text = HeaderValue::from_static("text/plain; charset=utf-8");
    refusal.headers_mut().insert(header::CONTENT_TYPE, text);
    Some(refusal)
}
