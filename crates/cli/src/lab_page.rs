//! The lab's page, for `lab`, `dev` and `serve`.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use axum::Router;
use axum::body::Bytes;
use axum::response::Html;
use axum::routing::get;

use crate::failure::{Failure, Kind};

/// The page, or nothing if `ALTHING_LAB_PAGE` named none during the build. Building the page needs
/// npm and a WebAssembly target, which a first `cargo run` must not need.
const BUILT_IN: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/lab.html"));

/// A free port on loopback.
pub(crate) const ANY_PORT: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Returns the built-in page, or else the one that `cargo xtask lab` has put in the target folder.
pub(crate) fn page() -> Result<Bytes, Failure> {
    let beside = || {
        std::fs::read(std::env::current_exe().ok()?.parent()?.with_file_name("lab/lab.html")).ok()
    };
    let page = Some(Bytes::from_static(BUILT_IN)).filter(|page| !page.is_empty());
    page.or_else(|| beside().map(Bytes::from)).ok_or_else(|| {
        Failure::new(Kind::Other, "this build does not include the lab")
            .hint("run `cargo xtask lab` in the checkout; the packages and the wheel include it")
    })
}

pub(crate) fn listen(address: SocketAddr) -> Result<TcpListener, Failure> {
    let failed =
        |error| Failure::new(Kind::Other, format!("cannot listen on {address}")).cause(error);
    TcpListener::bind(address).map_err(failed)
}

/// Serves the page in the background, and returns its URL.
pub(crate) fn serve(page: Bytes, listener: TcpListener) -> Result<String, Failure> {
    let start = || {
        listener.set_nonblocking(true)?;
        let (address, routes) = (listener.local_addr()?, Router::new().route("/", get(Html(page))));
        tokio::spawn(
            axum::serve(tokio::net::TcpListener::from_std(listener)?, routes).into_future(),
        );
        Ok(format!("http://{address}/"))
    };
    start()
        .map_err(|it: std::io::Error| Failure::new(Kind::Other, "cannot serve the lab").cause(it))
}
