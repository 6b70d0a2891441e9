//! The names by which clients may address `althing txn serve`.
//!
//! A web page can point its own DNS name at the coordinator (DNS rebinding). Its visitor's browser
//! then lets it read the responses, and only the `Host` header reveals that.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::Request;
use axum::http::header;
use axum::http::uri::Authority;
use clap::Args;

use crate::input;

/// Top-level domains that public DNS does not resolve, so that no stranger controls a name in them.
const PRIVATE_SUFFIXES: [&str; 5] = [".localhost", ".local", ".internal", ".home.arpa", ".svc"];

/// The `--allow-host` option.
#[derive(Args, Debug)]
pub(super) struct HostArguments {
    /// Public DNS names that HTTP clients use for this server, or * for all. IP addresses, names
    /// without a dot, and names in .localhost, .local, .internal, .home.arpa and .svc always work
    #[arg(long, value_name = "NAME,..", env = "ALTHING_ALLOW_HOST", hide_env = true)]
    #[arg(value_delimiter = ',', value_parser = parse_name)]
    allow_host: Vec<String>,
}

/// The allowed names besides the private ones.
#[derive(Clone, Debug)]
pub(super) struct AllowedHosts(Arc<[String]>);

impl From<HostArguments> for AllowedHosts {
    fn from(arguments: HostArguments) -> Self {
        Self(arguments.allow_host.into())
    }
}

impl AllowedHosts {
    /// Returns whether the request names an allowed host, or none. A browser always names one.
    pub(super) fn admit(&self, request: &Request) -> bool {
        let headers = request.headers().get_all(header::HOST).into_iter().map(|it| it.as_bytes());
        let in_target = request.uri().authority().map(|it| it.as_str().as_bytes());
        self.0.iter().any(|name| name == "*")
            || headers.chain(in_target).all(|host| {
                Authority::try_from(host).is_ok_and(|it| self.contains(&host_name(&it)))
            })
    }

    fn contains(&self, name: &str) -> bool {
        !name.contains('.')
            || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || PRIVATE_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
            || self.0.iter().any(|allowed| allowed == name)
    }
}

fn host_name(authority: &Authority) -> String {
    authority.host().trim_end_matches('.').to_ascii_lowercase()
}

/// Parses a name. Its port does not matter, and an empty one allows nothing.
fn parse_name(text: &str) -> Result<String, String> {
    match input::trim(text) {
        text @ ("" | "*") => Ok(text.to_owned()),
        text => match text.parse() {
            Ok(authority) if !text.contains(['*', '@']) => Ok(host_name(&authority)),
            _ => Err("expected a name such as txn.example.com, or *".to_owned()),
        },
    }
}
