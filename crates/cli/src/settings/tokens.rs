//! Parses `--auth-token` in etcd's syntax: `simple` or `jwt`, followed by options.

use std::path::PathBuf;
use std::time::Duration;

use althing_node::client::{JwtKey, TokenSettings};

use crate::failure::{Failure, Kind};
use crate::{duration, input};

/// The type and lifetime of authentication tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AuthTokenSetting {
    /// Opaque tokens that expire `ttl` after their last use.
    Simple { ttl: Duration },
    /// JWTs signed by `method` with the key in the file `key`. They expire `ttl` after being
    /// issued.
    Jwt { method: String, key: PathBuf, is_public: bool, ttl: Duration },
}

/// The default token lifetime, the same as etcd's.
const TTL_DEFAULT: Duration = Duration::from_secs(300);

/// Parses the token type and its comma-separated options.
pub(crate) fn parse(text: &str) -> Result<AuthTokenSetting, String> {
    let mut parts = input::split_list(text);
    let kind = &*input::normalize(parts.next().unwrap_or_default());
    let mut method = None;
    let mut key = None;
    let mut public_key = None;
    let mut ttl = TTL_DEFAULT;
    for part in parts {
        let (name, text) = input::split_pair(part).unwrap_or((part, ""));
        match &*input::normalize(name) {
            "ttl" => {
                ttl = duration::parse(text)
                    .map_err(|_| "ttl must be a duration such as 5m".to_owned())?;
            }
            "sign-method" if kind == "jwt" => {
                method = Some(text.to_uppercase().replace("EDDSA", "EdDSA"))
            }
            "priv-key" if kind == "jwt" => key = Some(PathBuf::from(text)),
            "pub-key" => public_key = Some(PathBuf::from(text)),
            _ => return Err(format!("`{name}` is not an option of {kind} tokens")),
        }
    }
    if ttl < Duration::from_secs(1) {
        return Err("ttl must be at least 1s".to_owned());
    }
    // The public key derives from a private one.
    let is_public = key.is_none();
    match (kind, method, key.or(public_key)) {
        ("simple", ..) => Ok(AuthTokenSetting::Simple { ttl }),
        ("jwt", Some(method), Some(key)) => {
            Ok(AuthTokenSetting::Jwt { method, key, is_public, ttl })
        }
        ("jwt", ..) => Err("expected jwt,sign-method=METHOD,priv-key=FILE[,ttl=TIME]".to_owned()),
        _ => Err("expected simple[,ttl=TIME], or jwt and its options".to_owned()),
    }
}

impl AuthTokenSetting {
    /// Formats the setting in a form that [`parse`] accepts.
    pub(super) fn show(&self) -> String {
        match self {
            Self::Simple { ttl } => format!("simple,ttl={}", duration::show(*ttl)),
            Self::Jwt { method, key, is_public, ttl } => {
                let key = key.display();
                let ttl = duration::show(*ttl);
                let kind = if *is_public { "pub" } else { "priv" };
                format!("jwt,sign-method={method},{kind}-key={key},ttl={ttl}")
            }
        }
    }

    /// Converts to the node's token settings, loading the signing key.
    ///
    /// # Errors
    /// Fails if the key is unreadable or does not match the signing method.
    pub(crate) fn load_settings(&self) -> Result<TokenSettings, Failure> {
        Ok(match self {
            Self::Simple { ttl } => TokenSettings::Simple { time: *ttl },
            Self::Jwt { method, key, is_public, ttl } => {
                let read = if *is_public { JwtKey::read_public } else { JwtKey::read };
                let key = read(method, key).map_err(|error| {
                    Failure::new(Kind::Usage, "cannot load the key of --auth-token")
                        .cause(error)
                        .hint("HS256 takes a secret, and the other methods a private key in PEM")
                })?;
                TokenSettings::Jwt { key, time: *ttl }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_simple_or_signed() {
        for text in
            ["simple,ttl=300s", "simple,ttl=60s", "jwt,sign-method=ES256,priv-key=a/b.pem,ttl=300s"]
        {
            assert_eq!(parse(text).map(|tokens| tokens.show()), Ok(text.to_owned()));
        }
        assert_eq!(parse("simple"), Ok(AuthTokenSetting::Simple { ttl: TTL_DEFAULT }));
        for text in ["", "none", "jwt", "jwt,sign-method=ES256", "simple,ttl=0s", "simple,x=1"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
