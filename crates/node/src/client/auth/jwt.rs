//! JSON Web Tokens for authentication: key loading, signing and verification.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use althing_text::pem;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, ED25519, EcdsaKeyPair,
    Ed25519KeyPair, KeyPair as _, RsaEncoding, RsaKeyPair, RsaParameters, UnparsedPublicKey,
    VerificationAlgorithm,
};
use ring::{hmac, signature};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer};
use serde_json::{Value, json};
use x509_parser::oid_registry;
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate};
use yasna::models::ObjectIdentifier;
use zeroize::Zeroizing;

/// Issues and verifies JSON Web Tokens (RFC 7519 and 7515).
///
/// Only the algorithm of the configured key is accepted, whatever the token header specifies. The
/// claims are etcd's: `username`, `revision` and `exp`. The revision is that of the user's
/// password, so a password change invalidates a token, but a permission change does not.
#[derive(Debug)]
pub(crate) struct Jwt {
    key: JwtKey,
    ttl: Duration,
}

/// The claims of a verified token.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Claims {
    pub(crate) username: String,
    pub(crate) revision: u64,
    /// Time until the token expires.
    pub(crate) remaining: Duration,
}

/// The key that signs and verifies tokens.
#[derive(Clone)]
pub struct JwtKey(Arc<Key>);

enum Key {
    EdDsa(Ed25519KeyPair),
    Es256(EcdsaKeyPair),
    Rsa(RsaKeyPair, RsaMethod),
    Hs256(hmac::Key),
    /// Verifies the tokens that another program issues.
    Public(&'static str, UnparsedPublicKey<Vec<u8>>),
}

/// The name of a signing method, and its algorithms to sign and to verify.
type RsaMethod = (&'static str, &'static dyn RsaEncoding, &'static RsaParameters);

static RSA_METHODS: [RsaMethod; 6] = [
    ("RS256", &signature::RSA_PKCS1_SHA256, &signature::RSA_PKCS1_2048_8192_SHA256),
    ("RS384", &signature::RSA_PKCS1_SHA384, &signature::RSA_PKCS1_2048_8192_SHA384),
    ("RS512", &signature::RSA_PKCS1_SHA512, &signature::RSA_PKCS1_2048_8192_SHA512),
    ("PS256", &signature::RSA_PSS_SHA256, &signature::RSA_PSS_2048_8192_SHA256),
    ("PS384", &signature::RSA_PSS_SHA384, &signature::RSA_PSS_2048_8192_SHA384),
    ("PS512", &signature::RSA_PSS_SHA512, &signature::RSA_PSS_2048_8192_SHA512),
];

/// An error from loading a JWT signing key.
#[derive(Debug, thiserror::Error)]
pub enum JwtError {
    /// The key file cannot be read.
    #[error("cannot read the key {}: {source}", path.display())]
    Unreadable {
        /// The path of the key file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The file does not contain a valid key for the signing method.
    #[error("{} is not a valid {method} key: {why}", path.display())]
    Unusable {
        /// The path of the key file.
        path: PathBuf,
        /// The signing method.
        method: String,
        /// The reason why the key was rejected.
        why: String,
    },
    /// The signing method is not supported.
    #[error("unknown JWT signing method {method}; use EdDSA, ES256, HS256, or RS or PS 256 to 512")]
    UnknownMethod {
        /// The requested signing method.
        method: String,
    },
}

/// Minimum size of an HS256 secret in bytes. A shorter secret could be guessed.
const SECRET_SIZE_MIN: usize = 32;

/// Maximum size of a token in bytes.
const TOKEN_SIZE_MAX: usize = 8 << 10;

impl JwtKey {
    /// Reads the key for `method` (`EdDSA`, `ES256`, `RS256` to `RS512`, `PS256` to `PS512`: a
    /// private key in PEM; `HS256`: a secret of 32 bytes or more).
    ///
    /// # Errors
    /// See [`JwtError`].
    pub fn read(method: &str, path: &Path) -> Result<Self, JwtError> {
        let unusable = |why: String| JwtError::Unusable {
            path: path.to_owned(),
            method: method.to_owned(),
            why,
        };
        let bytes = read_file(path)?;
        let der = || {
            pem::first_section::<PrivateKeyDer<'_>>(&bytes)
                .map_err(|error| unusable(format!("no private key in PEM: {error}")))
        };
        let rejected = |error: ring::error::KeyRejected| unusable(error.to_string());
        let key = match method {
            "EdDSA" => {
                let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der()?.secret_der());
                Key::EdDsa(pair.map_err(rejected)?)
            }
            "ES256" => {
                let kind = &ECDSA_P256_SHA256_FIXED_SIGNING;
                let random = SystemRandom::new();
                let pair = EcdsaKeyPair::from_pkcs8(kind, &p256_as_pkcs8(&der()?), &random);
                Key::Es256(pair.map_err(rejected)?)
            }
            "HS256" => {
                // A secret is not decoded, because random bytes can start like UTF-16.
                let secret =
                    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes).trim_ascii();
                if secret.len() < SECRET_SIZE_MIN {
                    let why = format!(
                        "the secret has {} bytes, but needs at least {SECRET_SIZE_MIN}",
                        secret.len()
                    );
                    return Err(unusable(why));
                }
                Key::Hs256(hmac::Key::new(hmac::HMAC_SHA256, secret))
            }
            _ => {
                let method = rsa_method(method)?;
                let pair = match der()? {
                    PrivateKeyDer::Pkcs1(key) => RsaKeyPair::from_der(key.secret_pkcs1_der()),
                    key => RsaKeyPair::from_pkcs8(key.secret_der()),
                };
                Key::Rsa(pair.map_err(rejected)?, method)
            }
        };
        Ok(Self(Arc::new(key)))
    }

    /// Reads a public key or a certificate in PEM. A node with such a key refuses logins.
    ///
    /// # Errors
    /// See [`JwtError`].
    pub fn read_public(method: &str, path: &Path) -> Result<Self, JwtError> {
        let unusable = |why: &str| JwtError::Unusable {
            path: path.to_owned(),
            method: method.to_owned(),
            why: why.to_owned(),
        };
        let (name, algorithm, kind): (_, &'static dyn VerificationAlgorithm, _) = match method {
            "EdDSA" => ("EdDSA", &ED25519, oid_registry::OID_SIG_ED25519),
            "ES256" => {
                ("ES256", &ECDSA_P256_SHA256_FIXED, oid_registry::OID_KEY_TYPE_EC_PUBLIC_KEY)
            }
            "HS256" => return Err(unusable("this method has no public key")),
            _ => rsa_method(method)
                .map(|it| (it.0, it.2 as _, oid_registry::OID_PKCS1_RSAENCRYPTION))?,
        };
        let bytes = read_file(path)?;
        let alone = pem::first_section::<SubjectPublicKeyInfoDer<'_>>(&bytes);
        let certificate = pem::first_section::<CertificateDer<'_>>(&bytes);
        let info = match (&alone, &certificate) {
            (Ok(key), _) => SubjectPublicKeyInfo::from_der(key).ok().map(|it| it.1),
            (_, Ok(der)) => {
                X509Certificate::from_der(der).ok().map(|it| it.1.tbs_certificate.subject_pki)
            }
            _ => None,
        };
        let info = info.filter(|it| it.algorithm.algorithm == kind);
        let info = info.ok_or_else(|| unusable("no public key of that type in PEM"))?;
        let key = UnparsedPublicKey::new(algorithm, info.subject_public_key.data.to_vec());
        Ok(Self(Arc::new(Key::Public(name, key))))
    }

    fn method(&self) -> &'static str {
        match &*self.0 {
            Key::EdDsa(_) => "EdDSA",
            Key::Es256(_) => "ES256",
            Key::Rsa(_, (name, ..)) | Key::Public(name, _) => name,
            Key::Hs256(_) => "HS256",
        }
    }

    fn sign(&self, text: &[u8]) -> Option<Vec<u8>> {
        let random = SystemRandom::new();
        Some(match &*self.0 {
            Key::EdDsa(pair) => pair.sign(text).as_ref().to_vec(),
            Key::Es256(pair) => pair.sign(&random, text).expect("randomness").as_ref().to_vec(),
            Key::Rsa(pair, (_, padding, _)) => {
                let mut signature = vec![0; pair.public().modulus_len()];
                let signed = pair.sign(*padding, &random, text, &mut signature);
                signed.expect("randomness");
                signature
            }
            Key::Hs256(key) => hmac::sign(key, text).as_ref().to_vec(),
            Key::Public(..) => return None,
        })
    }

    fn verify_signature(&self, text: &[u8], signature: &[u8]) -> bool {
        let verify = |kind: &'static dyn VerificationAlgorithm, key: &[u8]| {
            UnparsedPublicKey::new(kind, key).verify(text, signature).is_ok()
        };
        match &*self.0 {
            Key::EdDsa(pair) => verify(&ED25519, pair.public_key().as_ref()),
            Key::Es256(pair) => verify(&ECDSA_P256_SHA256_FIXED, pair.public_key().as_ref()),
            Key::Rsa(pair, (.., kind)) => verify(*kind, pair.public_key().as_ref()),
            Key::Public(_, key) => key.verify(text, signature).is_ok(),
            Key::Hs256(key) => hmac::verify(key, text, signature).is_ok(),
        }
    }
}

impl fmt::Debug for JwtKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JwtKey({})", self.method())
    }
}

impl Jwt {
    pub(crate) const fn new(key: JwtKey, ttl: Duration) -> Self {
        Self { key, ttl }
    }

    /// Issues a token for a user, unless the key is public. `now` is in Unix seconds.
    pub(crate) fn issue(&self, username: &str, revision: u64, now: u64) -> Option<String> {
        let head = json!({ "alg": self.key.method(), "typ": "JWT" });
        let end = now.saturating_add(self.ttl.as_secs().max(1));
        let claim = json!({ "username": username, "revision": revision, "exp": end });
        let part = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
        let text = format!("{}.{}", part(&head), part(&claim));
        let signature = URL_SAFE_NO_PAD.encode(self.key.sign(text.as_bytes())?);
        Some(format!("{text}.{signature}"))
    }

    /// Returns the claims of a token if its signature is valid and it has not expired.
    pub(crate) fn verify(&self, token: &str, now: u64) -> Option<Claims> {
        if token.len() > TOKEN_SIZE_MAX {
            return None;
        }
        let (text, signature) = token.rsplit_once('.')?;
        let (head, claim) = text.split_once('.')?;
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        if !self.key.verify_signature(text.as_bytes(), &signature) {
            return None;
        }
        let read = |part: &str| -> Option<Value> {
            serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
        };
        if read(head)?.get("alg")?.as_str()? != self.key.method() {
            return None;
        }
        let claim = read(claim)?;
        let remaining =
            claim.get("exp")?.as_u64()?.checked_sub(now).filter(|remaining| *remaining > 0)?;
        Some(Claims {
            username: claim.get("username")?.as_str()?.to_owned(),
            revision: claim.get("revision")?.as_u64()?,
            // Cap the remaining time at the configured token lifetime.
            remaining: Duration::from_secs(remaining).min(self.ttl),
        })
    }
}

fn read_file(path: &Path) -> Result<Zeroizing<Vec<u8>>, JwtError> {
    std::fs::read(path)
        .map(Zeroizing::new)
        .map_err(|source| JwtError::Unreadable { path: pem::redacted_path(path), source })
}

fn rsa_method(name: &str) -> Result<RsaMethod, JwtError> {
    RSA_METHODS
        .into_iter()
        .find(|it| it.0 == name)
        .ok_or_else(|| JwtError::UnknownMethod { method: name.to_owned() })
}

/// Wraps a SEC1 key in PKCS#8 (RFC 5915 section 2), the only format that ring reads.
fn p256_as_pkcs8(key: &PrivateKeyDer<'_>) -> Zeroizing<Vec<u8>> {
    const EC_PUBLIC_KEY: &[u64] = &[1, 2, 840, 10045, 2, 1];
    const P256: &[u64] = &[1, 2, 840, 10045, 3, 1, 7];
    let PrivateKeyDer::Sec1(sec1) = key else { return key.secret_der().to_vec().into() };
    Zeroizing::new(yasna::construct_der(|writer| {
        writer.write_sequence(|info| {
            info.next().write_u8(0);
            info.next().write_sequence(|algorithm| {
                algorithm.next().write_oid(&ObjectIdentifier::from_slice(EC_PUBLIC_KEY));
                algorithm.next().write_oid(&ObjectIdentifier::from_slice(P256));
            });
            info.next().write_bytes(sec1.secret_sec1_der());
        });
    }))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ED25519};

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    /// A 2048-bit RSA key that only these tests use.
    const RSA: &str = include_str!("testdata/rsa.pem");

    fn read(method: &str, text: &str) -> Result<JwtKey, JwtError> {
        let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
        file.write_all(text.as_bytes()).expect("it can be written");
        JwtKey::read(method, file.path())
    }

    fn all() -> Vec<Jwt> {
        let pem = |kind| KeyPair::generate_for(kind).expect("randomness").serialize_pem();
        [
            ("EdDSA", pem(&PKCS_ED25519)),
            ("ES256", pem(&PKCS_ECDSA_P256_SHA256)),
            ("RS256", RSA.to_owned()),
            ("RS512", RSA.to_owned()),
            ("PS384", RSA.to_owned()),
            ("HS256", "x".repeat(32)),
        ]
        .iter()
        .map(|(method, text)| Jwt::new(read(method, text).expect("valid input"), HOUR))
        .collect()
    }

    #[test]
    fn a_token_is_valid_until_it_expires_and_only_for_its_key() {
        let all = all();
        for (at, jwt) in all.iter().enumerate() {
            let token = jwt.issue("ann", 7, 1000).expect("a private key");
            let claim = |remaining| {
                let remaining = Duration::from_secs(remaining);
                Some(Claims { username: "ann".to_owned(), revision: 7, remaining })
            };
            assert_eq!(jwt.verify(&token, 1000), claim(3600), "{jwt:?}");
            assert_eq!(jwt.verify(&token, 4599), claim(1), "{jwt:?}");
            assert_eq!(jwt.verify(&token, 4600), None, "{jwt:?}");
            for (other_at, other) in all.iter().enumerate() {
                assert_eq!(other.verify(&token, 1000).is_some(), at == other_at, "{other:?}");
            }
        }
    }

    #[test]
    fn a_modified_token_is_rejected() {
        for jwt in all() {
            let token = jwt.issue("ann", 7, 1000).expect("a private key");
            for at in 0..token.len() {
                let mut changed = token.clone().into_bytes();
                changed[at] = if changed[at] == b'A' { b'B' } else { b'A' };
                let changed = String::from_utf8(changed).expect("ASCII");
                assert_eq!(jwt.verify(&changed, 1000), None, "{jwt:?} at {at}");
            }
            for wrong in ["", ".", "..", "a.b.c", &token[..token.len() - 1], &"a".repeat(9000)] {
                assert_eq!(jwt.verify(wrong, 1000), None, "{wrong}");
            }
        }
    }

    #[test]
    fn a_token_cannot_choose_its_algorithm() {
        for jwt in all() {
            for algorithm in ["none", "HS256", "ES256", "hs256"] {
                let part = |value: Value| URL_SAFE_NO_PAD.encode(value.to_string());
                let head = part(json!({ "alg": algorithm }));
                let claim = part(json!({ "username": "root", "revision": 1, "exp": 9999 }));
                let text = format!("{head}.{claim}");
                assert_eq!(jwt.verify(&format!("{text}."), 1000), None, "{jwt:?}, {algorithm}");
                let signature =
                    URL_SAFE_NO_PAD.encode(jwt.key.sign(text.as_bytes()).expect("a private key"));
                let is_ours = jwt.key.method() == algorithm;
                let checked = jwt.verify(&format!("{text}.{signature}"), 1000);
                assert_eq!(checked.is_some(), is_ours, "{jwt:?}, {algorithm}");
            }
        }
    }

    #[test]
    fn a_key_that_cannot_be_used_is_refused_with_a_reason() {
        let ed = KeyPair::generate_for(&PKCS_ED25519).expect("randomness").serialize_pem();
        for (method, text, why) in [
            ("HS256", "short", "5 bytes, but needs at least 32"),
            ("ES256", ed.as_str(), "not a valid ES256 key"),
            ("RS256", "nonsense", "no private key in PEM"),
            ("none", "", "unknown JWT signing method none"),
        ] {
            let error = read(method, text).expect_err("it cannot be used").to_string();
            assert!(error.contains(why), "{error}");
        }
        let absent = JwtKey::read("HS256", Path::new("/nowhere/at/all")).expect_err("no file");
        assert!(absent.to_string().contains("/nowhere/at/all"), "{absent}");
    }

    #[test]
    fn a_bom_is_not_part_of_a_key() {
        for (method, text) in [("HS256", "x".repeat(32).as_str()), ("RS256", RSA)] {
            let clean = read(method, text).expect("a valid key");
            let marked = read(method, &format!("\u{feff}{text}\r\n")).expect("a valid key");
            assert!(
                clean.verify_signature(b"claim", &marked.sign(b"claim").expect("a private key")),
                "{method}"
            );
        }
    }

    #[test]
    fn es256_accepts_a_sec1_key() {
        let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("randomness");
        let sec1 = yasna::parse_der(pair.serialized_der(), |reader| {
            reader.read_sequence(|info| {
                let _version_and_algorithm = (info.next().read_der()?, info.next().read_der()?);
                info.next().read_bytes()
            })
        });
        let body = base64::engine::general_purpose::STANDARD.encode(sec1.expect("PKCS#8"));
        let label = "EC PRIVATE KEY";
        let sec1 =
            read("ES256", &format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----"));
        let pkcs8 = read("ES256", &pair.serialize_pem()).expect("a valid key");
        assert!(pkcs8.verify_signature(
            b"claim",
            &sec1.expect("a valid key").sign(b"claim").expect("a private key")
        ));
    }
}
