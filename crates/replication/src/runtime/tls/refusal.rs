//! Explains why a certificate is refused, and logs that at a bounded rate.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The least time between two warnings with the same explanation.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// A part of an error's debug text, with the cause and the remedy. rustls has no variant of its own
/// for several of them.
const EXPLANATIONS: [(&str, &str); 11] = [
    (
        "NoCertificatesPresented",
        "there is no certificate, or its key is on P-521; use P-256 or RSA",
    ),
    ("UnsupportedCertVersion", "it has X.509 version 1; issue it again with an extension"),
    ("CaUsedAsEndEntity", "it is a CA; issue one with CA:FALSE, or add this one to the CA file"),
    (
        "UnsupportedSignatureAlgorithm",
        "its signature uses SHA-1, P-521, ECDSA with SHA-512, or RSA-PSS with an unusual salt; \
         sign it with P-256, P-384 or RSA, and SHA-256",
    ),
    ("InvalidPurpose", "its extended key usage lacks clientAuth or serverAuth; name each use"),
    ("BadSignature", "another CA of that name has signed it, or an RSA key has under 2048 bits"),
    ("UnknownIssuer", "no CA of the CA file has signed it"),
    ("NotValidForName", "it is for another host; add this one as a subject alternative name"),
    ("ApplicationVerification", "it has none of the allowed names"),
    ("Expired", "it has expired; renew it"),
    ("Revoked", "it is in the revocation list"),
];

/// Logs a failed handshake as a warning if the other side's certificate is the cause.
pub fn log_failed_handshake(role: &str, from: Option<SocketAddr>, error: &io::Error) {
    static LAST_WARNING_TIMES: Mutex<BTreeMap<Option<&str>, Instant>> = Mutex::new(BTreeMap::new());
    let cause = error.get_ref().and_then(|inner| inner.downcast_ref());
    let Some(
        cause @ (rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented),
    ) = cause
    else {
        return tracing::debug!("TLS handshake with a {role} failed: {error}");
    };

    let from = from.map(|address| format!(" at {}", address.ip())).unwrap_or_default();
    let line = format!("refused the certificate of a {role}{from}: {}", explain(cause));

    let mut warned = LAST_WARNING_TIMES.lock();
    let kind = known_explanation(cause);
    if warned.get(&kind).is_some_and(|last| last.elapsed() < WARNING_INTERVAL) {
        return tracing::debug!("{line}");
    }
    warned.insert(kind, Instant::now());
    tracing::warn!("{line}");
}

/// Returns the cause and the remedy, or else the text of rustls.
pub fn explain(error: &rustls::Error) -> String {
    known_explanation(error).map_or_else(|| error.to_string(), str::to_owned)
}

fn known_explanation(error: &rustls::Error) -> Option<&'static str> {
    let text = format!("{error:?}");
    // The fields can hold names from the certificate.
    let variant = text.split('{').next().unwrap_or_default();
    EXPLANATIONS
        .iter()
        .find(|(part, _)| variant.contains(part))
        .map(|(_, explanation)| *explanation)
}
