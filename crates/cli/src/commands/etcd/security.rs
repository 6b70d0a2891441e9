//! The flags that keep clients or peers out, and the names that may be mistakes for them.

use super::table;
use crate::settings::resembles;

const FLAGS: [&str; 19] = [
    "cert-file",
    "key-file",
    "trusted-ca-file",
    "client-cert-auth",
    "client-crl-file",
    "client-cert-allowed-hostname",
    "client-cert-allowed-cn",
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

/// Names of the TLS sections, each with its flag.
const OTHER_NAMES: [(&str, &str); 7] = [
    ("trusted-ca", "trusted-ca-file"),
    ("client-ca", "trusted-ca-file"),
    ("cert-auth", "client-cert-auth"),
    ("client-auth", "client-cert-auth"),
    ("crl-file", "client-crl-file"),
    ("allowed-cn", "peer-cert-allowed-cn"),
    ("allowed-hostname", "client-cert-allowed-hostname"),
];

/// What a name can be about, however it is spelled.
struct Topic {
    /// Whole words of the name.
    words: &'static [&'static str],
    /// Parts of the name without its separators.
    parts: &'static [&'static str],
    client_flag: &'static str,
    peer_flag: &'static str,
}

/// The first topic that fits counts.
const TOPICS: [Topic; 3] = [
    Topic {
        words: &["crl", "crls"],
        parts: &["crlfile", "revocation", "revoked"],
        client_flag: "client-crl-file",
        peer_flag: "peer-crl-file",
    },
    Topic {
        words: &["ca", "cas", "clientca", "peerca", "rootca", "tlsca", "sslca"],
        parts: &[
            "cacert",
            "cacrt",
            "cafile",
            "capath",
            "cabundle",
            "trustedca",
            "truststore",
            "authorit",
        ],
        client_flag: "trusted-ca-file",
        peer_flag: "peer-trusted-ca-file",
    },
    Topic {
        words: &["mtls"],
        parts: &[
            "certauth",
            "certsauth",
            "certificateauth",
            "clientauth",
            "tlsauth",
            "mutualtls",
            "verifyclient",
            "clientverif",
            "requireclientcert",
            "certrequired",
        ],
        client_flag: "client-cert-auth",
        peer_flag: "peer-client-cert-auth",
    },
];

/// Returns the security flags for which `name` may stand.
pub(super) fn meant_by(name: &str) -> Vec<&'static str> {
    if let Some(flag) = table::find(name) {
        return FLAGS.into_iter().filter(|it| *it == flag.key).collect();
    }
    if let Some(flag) = flag_of_topic(name) {
        return vec![flag];
    }
    let names = FLAGS.into_iter().map(|flag| (flag, flag)).chain(OTHER_NAMES);
    let mut flags: Vec<_> = names.filter(|it| resembles(name, it.0)).map(|it| it.1).collect();
    let is_for_peers = |name: &str| name.to_lowercase().starts_with("peer");
    if is_for_peers(name) && flags.iter().any(|flag| is_for_peers(flag)) {
        flags.retain(|flag| is_for_peers(flag));
    }
    flags
}

fn flag_of_topic(name: &str) -> Option<&'static str> {
    let name = name.to_lowercase();
    let words: Vec<_> = name.split(['-', '_', '.', ' ']).collect();
    let letters = words.concat();
    let topic = TOPICS.iter().find(|topic| {
        topic.words.iter().any(|word| words.contains(word))
            || topic.parts.iter().any(|part| letters.contains(part))
    })?;
    Some(if letters.contains("peer") { topic.peer_flag } else { topic.client_flag })
}
