//! The shared keys of a cluster, which encrypt all that its nodes say.

use std::fmt;
use std::sync::Arc;

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::{SHA256, digest};

use crate::{Error, ErrorKind};

pub(super) const KEY_HINT: &str = "\
    make one with `head -c 32 /dev/urandom | base64`, and give it to each node in \
    ALTHING_GOSSIP_KEY or --key-file";
/// What sealing adds: a nonce and a tag.
pub(super) const SEAL_OVERHEAD_BYTES: usize = NONCE_LEN + 16;
const KEY_BYTES_MIN: usize = 16;
/// Maximum number of keys. Each is tried on each datagram.
const KEYS_MAX: usize = 8;

/// One key or several. The first encrypts, and all decrypt.
#[derive(Clone)]
pub struct Keys(Arc<[LessSafeKey]>);

impl Keys {
    /// Reads keys between spaces, commas or line ends. `#` starts a comment. A key is any random
    /// text of at least 16 bytes, such as the base64 of 32 random bytes.
    ///
    /// # Errors
    /// There is none or more than 8, or one is short or in quotes.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let lines = text.trim_start_matches('\u{feff}').split(['\n', '\r']);
        let words = lines.flat_map(|line| {
            let words = line.split(|character: char| character.is_whitespace() || character == ',');
            words.filter(|word| !word.is_empty()).take_while(|word| !word.starts_with('#'))
        });

        let words = Vec::from_iter(words);

        let problem = match words.len() {
            0 => "there is no key",
            count if count > KEYS_MAX => "there are more than 8 keys",
            _ if words.iter().any(|word| word.contains(['"', '\'', '[', ']'])) => {
                "a key has quotes or brackets"
            }
            _ if words.iter().any(|word| word.len() < KEY_BYTES_MIN) => {
                "a key has fewer than 16 bytes; each word and line is one"
            }
            _ => return Ok(Self(words.into_iter().map(derive_key).collect())),
        };
        Err(Error::new(ErrorKind::Input, problem).with_hint(KEY_HINT))
    }

    /// Returns the key that everybody knows.
    pub(super) fn well_known() -> Self {
        Self([derive_key("")].into())
    }

    /// `context` is not sent, and must be the same for opening.
    pub(super) fn seal(&self, context: &[u8], mut bytes: Vec<u8>) -> Vec<u8> {
        let nonce: [u8; NONCE_LEN] = rand::random();
        let unique = Nonce::assume_unique_for_key(nonce);
        let context = Aad::from(context);
        self.0[0]
            .seal_in_place_append_tag(unique, context, &mut bytes)
            .expect("it is short enough");
        bytes.extend(nonce);
        bytes
    }

    /// Returns the content, and the key that has opened it.
    pub(super) fn open(&self, context: &[u8], sealed: &[u8]) -> Option<(Vec<u8>, Self)> {
        let (sealed, nonce) = sealed.split_last_chunk()?;
        self.0.iter().find_map(|key| {
            let mut bytes = sealed.to_vec();
            let nonce = Nonce::assume_unique_for_key(*nonce);
            let length = key.open_in_place(nonce, Aad::from(context), &mut bytes).ok()?.len();
            bytes.truncate(length);
            Some((bytes, Self([key.clone()].into())))
        })
    }
}

fn derive_key(text: &str) -> LessSafeKey {
    let bytes = digest(&SHA256, format!("althing gossip key {text}").as_bytes());
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, bytes.as_ref()).expect("it has 32 bytes"))
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").field("count", &self.0.len()).finish()
    }
}

#[test]
fn any_listed_key_opens_but_only_in_the_same_context() {
    let keys = |text| Keys::parse(text).expect("valid");
    let sealed = keys("bbbbbbbbbbbbbbbb, aaaaaaaaaaaaaaaa").seal(b"1", b"text".into());
    let file = keys("\u{feff}# old\r\naaaaaaaaaaaaaaaa\r\n\r\n bbbbbbbbbbbbbbbb # new\r\n");
    assert_eq!(file.open(b"1", &sealed).map(|it| it.0), Some(b"text".into()));
    assert!(file.open(b"2", &sealed).is_none() && file.open(b"1", &sealed[1..]).is_none());
    assert!(keys("aaaaaaaaaaaaaaaa").open(b"1", &sealed).is_none());
    assert!(
        ["", "# none", "short", "[\"aaaaaaaaaaaaaaaa\"]"].iter().all(|it| Keys::parse(it).is_err())
    );
}
