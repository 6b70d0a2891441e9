//! The proxies of the calls, from the environment.

use althing_client::logging;
use reqwest::{NoProxy, Proxy};

/// A proxy only tunnels these calls, so the usual variables count.
const HTTPS_VARIABLES: [&str; 4] = ["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"];
/// A proxy reads the headers of these calls, and its own page would count as their answer. So one
/// that was set for other programs does not apply.
const HTTP_VARIABLE: &str = "ALTHING_HTTP_PROXY";
const LOOPBACK: &str = "localhost,127.0.0.0/8,0.0.0.0,::1,::ffff:127.0.0.0/104";

pub(super) fn from_environment() -> Vec<Proxy> {
    let exceptions = first_variable(&["NO_PROXY", "no_proxy"]).unwrap_or_default();
    let exceptions = NoProxy::from_string(&format!("{LOOPBACK},{exceptions}"));

    let https = first_variable(&HTTPS_VARIABLES).map(Proxy::https);
    let http = first_variable(&[HTTP_VARIABLE]).map(Proxy::http);
    let valid = |proxy: reqwest::Result<Proxy>| {
        // The error can quote a password.
        proxy.map_err(|_| logging::warn!("the address of a proxy is invalid, and is not used")).ok()
    };
    let proxies = https.into_iter().chain(http).filter_map(valid);
    proxies.map(|proxy| proxy.no_proxy(exceptions.clone())).collect()
}

fn first_variable(names: &[&str]) -> Option<String> {
    names.iter().find_map(|name| std::env::var(name).ok().filter(|value| !value.trim().is_empty()))
}
