//! The secret that admits a client, here and at the API of `althing txn serve`.

use std::ops::RangeInclusive;

use althing::{Error, ErrorKind};
use http::HeaderMap;
use http::header::AUTHORIZATION;
use subtle::ConstantTimeEq as _;

const TOKEN_BYTES: RangeInclusive<usize> = 16..=256;

/// It fits a header, a cookie and an address.
#[derive(Clone)]
pub struct Token(pub(crate) String);

impl Token {
    /// Validates a token.
    pub fn new(text: String) -> Result<Self, Error> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~+/=".contains(&byte);
        if TOKEN_BYTES.contains(&text.len()) && text.bytes().all(is_plain) {
            return Ok(Self(text));
        }
        Err(Error::new(ErrorKind::Input, "the token is invalid").with_hint(
            "use one line of 16 to 256 letters, digits and `-_.~+/=`, such as that of \
             `openssl rand -hex 32`",
        ))
    }

    /// Returns whether the header `Authorization` has it.
    pub fn is_borne_by(&self, headers: &HeaderMap) -> bool {
        let given =
            headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
        given.is_some_and(|(scheme, text)| {
            scheme.eq_ignore_ascii_case("bearer") && self.is(text.trim())
        })
    }

    pub(crate) fn is(&self, text: &str) -> bool {
        text.as_bytes().ct_eq(self.0.as_bytes()).into()
    }
}
