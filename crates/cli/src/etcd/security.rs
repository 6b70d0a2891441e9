//! The flags that keep clients or peers out, and the names that may be mistakes for them.

use super::table;
use crate::settings::resembles;

const FLAGS: [&str; 18] = [
    "cert-file",
    "key-file",
    "trusted-ca-file",
    "client-cert-auth",
    "client-crl-file",
    "client-cert-allowed-hostname",
    "peer-cert-file",
    "peer-key-file",
    "peer-trusted-ca-file",
    "peer-client-cert-auth",
    "peer-crl-file",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "tls-min-version",
    "tls-max-version",
    "cipher-suites",
    "auth-token",
    "host-whitelist",
];

/// Names of older versions, of the TLS sections and of etcd's clients, each with its flag.
const OTHER_NAMES: [(&str, &str); 9] = [
    ("ca-file", "trusted-ca-file"),
    ("trusted-ca", "trusted-ca-file"),
    ("client-ca", "trusted-ca-file"),
    ("peer-ca-file", "peer-trusted-ca-file"),
    ("cert-auth", "client-cert-auth"),
    ("client-auth", "client-cert-auth"),
    ("crl-file", "client-crl-file"),
    ("allowed-cn", "peer-cert-allowed-cn"),
    ("allowed-hostname", "client-cert-allowed-hostname"),
];

/// Returns the security flags for which `name` may stand.
pub(super) fn meant_by(name: &str) -> Vec<&'static str> {
    if let Some(flag) = table::find(name) {
        return FLAGS.into_iter().filter(|it| *it == flag.key).collect();
    }
    let names = FLAGS.into_iter().map(|flag| (flag, flag)).chain(OTHER_NAMES);
    let mut flags: Vec<_> = names.filter(|it| resembles(name, it.0)).map(|it| it.1).collect();
    let is_for_peers = |name: &str| name.to_lowercase().starts_with("peer");
    if is_for_peers(name) && flags.iter().any(|flag| is_for_peers(flag)) {
        flags.retain(|flag| is_for_peers(flag));
    }
    flags
}
