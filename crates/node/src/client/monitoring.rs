//! The version, metrics and health endpoints, and the optional listener that serves only those.

use std::sync::Arc;

use althing_replication::runtime::listener_set::{ListenerSet, Socket};
use althing_replication::runtime::tls::ReloadingTls;
use axum::response::IntoResponse;
use axum::routing::get;
use axum::{Json, Router};
use http::header::CONTENT_TYPE;
use serde_json::json;
use tokio::sync::watch;

use super::{
    Api, ETCD_CLUSTER_VERSION, ETCD_VERSION, Limits, Port, Services, health, metrics_format,
    scrape, serve,
};
use crate::handle::Handle;
use crate::life::Life;
use crate::tls::ClientTls;

/// Builds the routes for health, version and metrics, which expose no user data.
pub(super) fn routes(api: &Api) -> Router {
    let scraped = api.handle.clone();
    let metrics = async move |headers: http::HeaderMap| {
        let (media_type, page) = metrics_format::negotiate(&headers, scrape::render(&scraped));
        ([(CONTENT_TYPE, media_type)], page)
    };
    Router::new()
        .route("/version", get(version))
        .route("/metrics", get(metrics))
        .merge(health::router(api.clone()))
}

/// Serves metrics, version, HTTP health and gRPC health without TLS until `shutdown` resolves. The
/// client API is not available on this listener.
///
/// # Errors
/// Fails if the listener cannot be registered with the runtime.
pub async fn serve_monitoring(
    listener: std::net::TcpListener,
    handle: Handle,
    shutdown: impl Future<Output = ()>,
) -> std::io::Result<()> {
    let (_, life) = watch::channel(Life::Serving(handle));
    serve_monitoring_on(vec![listener.into()], None, life, shutdown).await
}

pub(crate) async fn serve_monitoring_on(
    sockets: Vec<Socket>,
    tls: Option<Arc<ReloadingTls<ClientTls>>>,
    life: watch::Receiver<Life>,
    shutdown: impl Future<Output = ()>,
) -> std::io::Result<()> {
    const CONNECTIONS_MAX: usize = 256;
    let limits = Limits { connections: CONNECTIONS_MAX, ..Limits::default() };
    let build = |handle| Services::for_monitoring(handle, &limits);
    let port = Port { tls, life, limits: limits.clone(), is_for_monitoring: true };
    serve(ListenerSet::new(sockets)?, port, build, shutdown).await;
    Ok(())
}

async fn version() -> impl IntoResponse {
    Json(json!({
        "etcdserver": ETCD_VERSION,
        "etcdcluster": ETCD_CLUSTER_VERSION,
        "storage": ETCD_CLUSTER_VERSION,
        "althing": env!("CARGO_PKG_VERSION"),
    }))
}
