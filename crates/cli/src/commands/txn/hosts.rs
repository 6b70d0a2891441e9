//! The names by which clients may address `althing txn serve`.

use std::sync::Arc;

use althing_text::{host_name, is_addressed_to};
use axum::extract::Request;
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
        self.0.iter().any(|name| name == "*")
            || is_addressed_to(request.uri(), request.headers(), |name| self.allows(name))
    }

    fn allows(&self, name: &str) -> bool {
        !name.contains('.')
            || PRIVATE_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
            || self.0.iter().any(|allowed| allowed == name)
    }
}

/// Parses a name. Its port does not matter, and an empty one allows nothing.
fn parse_name(text: &str) -> Result<String, String> {
    match input::trim(text) {
        text @ ("" | "*") => Ok(text.to_owned()),
        text => match host_name(text.as_bytes()) {
            Some(name) if !name.contains('*') => Ok(name),
            _ => Err("expected a name such as txn.example.com, or *".to_owned()),
        },
    }
}
