//! The in-memory table of valid authentication tokens.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use althing_keyspace::{Principal, SignIn};
use althing_replication::runtime::tls::unix_seconds;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom as _, SystemRandom};

/// Maps the tokens that this node accepts to their users.
///
/// Simple tokens are replicated through the log, but each node tracks their idle time separately,
/// as in etcd. The table and the log contain only token digests. Tokens are not part of snapshots,
/// so clients must log in again on a node that starts from one.
pub(crate) struct Tokens {
    ttl: Duration,
    table: Mutex<TokenTable>,
}

/// The SHA-256 of a token.
pub(crate) type TokenDigest = [u8; 32];

#[derive(Default)]
struct TokenTable {
    entries: BTreeMap<TokenDigest, TokenEntry>,
    /// All tokens, sorted by expiry.
    by_expiry: BTreeSet<(Instant, TokenDigest)>,
    /// The tokens of each user, sorted by expiry.
    by_user: BTreeMap<Arc<str>, BTreeSet<(Instant, TokenDigest)>>,
}

struct TokenEntry {
    name: Arc<str>,
    since: u64,
    expires_at: Instant,
    /// Whether using the token extends its expiry.
    is_sliding: bool,
}

/// Maximum number of tokens. At the limit, the token that expires first is evicted.
const TOKENS_MAX: usize = 65_536;
/// Maximum number of tokens per user, so that one user cannot evict the tokens of others.
const TOKENS_PER_USER_MAX: usize = 1024;
/// Minimum interval between expiry extensions of one token.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Generates a random token and returns it with its digest.
pub(crate) fn new_token() -> (String, TokenDigest) {
    let mut bytes = [0; 32];
    SystemRandom::new().fill(&mut bytes).expect("the system has random bytes");
    let token = hex::encode(bytes);
    let digest = token_digest_of(&token);
    (token, digest)
}

pub(crate) fn token_digest_of(token: &str) -> TokenDigest {
    let digest = digest(&SHA256, token.as_bytes());
    digest.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

impl Tokens {
    /// Creates a table whose simple tokens expire after being idle for `ttl`.
    pub(crate) fn new(ttl: Duration) -> Self {
        Self { ttl, table: Mutex::default() }
    }

    /// Adds a token from the log, unless it has expired, as old tokens have during log replay. If
    /// `is_live` is set, the age calculation tolerates ten minutes of clock skew between members.
    pub(crate) fn add_from_log(&self, sign_in: &SignIn, is_live: bool) {
        const CLOCK_SKEW_SECONDS_MAX: u64 = 600;
        let age = unix_seconds().saturating_sub(sign_in.issued_seconds);
        let age = if is_live { age.saturating_sub(CLOCK_SKEW_SECONDS_MAX) } else { age };
        let left = self.ttl.saturating_sub(Duration::from_secs(age));
        if !left.is_zero() {
            let SignIn { name, since, token_digest, .. } = sign_in;
            self.insert(*token_digest, Arc::clone(name), *since, Instant::now() + left, true);
        }
    }

    /// Caches a verified JWT until it expires at `expires_at`.
    pub(crate) fn cache_jwt(
        &self,
        token: TokenDigest,
        name: Arc<str>,
        since: u64,
        expires_at: Instant,
    ) {
        self.insert(token, name, since, expires_at, false);
    }

    fn insert(
        &self,
        token: TokenDigest,
        name: Arc<str>,
        since: u64,
        expires_at: Instant,
        is_sliding: bool,
    ) {
        let mut table = self.table.lock();
        table.remove(&token);
        let of_user =
            table.by_user.get(&name).filter(|of_user| of_user.len() >= TOKENS_PER_USER_MAX);
        let first = match of_user {
            Some(of_user) => of_user.first(),
            None => table.by_expiry.first().filter(|_| table.entries.len() >= TOKENS_MAX),
        };
        if let Some((_, first)) = first.copied() {
            table.remove(&first);
        }
        table.insert(token, TokenEntry { name, since, expires_at, is_sliding });
    }

    /// Returns the user of a token, and extends the expiry of a simple token.
    pub(crate) fn find_and_extend(&self, token: &TokenDigest) -> Option<Principal> {
        let now = Instant::now();
        let mut table = self.table.lock();
        table.expire(now);
        let entry = table.entries.get(token)?;
        let principal = Principal::user(Arc::clone(&entry.name), entry.since);
        if entry.is_sliding && entry.expires_at + RENEWAL_INTERVAL_MIN < now + self.ttl {
            let entry = table.remove(token).expect("the token was just found");
            table.insert(*token, TokenEntry { expires_at: now + self.ttl, ..entry });
        }
        Some(principal)
    }

    /// Invalidates all tokens.
    pub(crate) fn clear(&self) {
        *self.table.lock() = TokenTable::default();
    }
}

impl TokenTable {
    fn insert(&mut self, token: TokenDigest, entry: TokenEntry) {
        self.by_expiry.insert((entry.expires_at, token));
        self.by_user.entry(Arc::clone(&entry.name)).or_default().insert((entry.expires_at, token));
        self.entries.insert(token, entry);
    }

    fn remove(&mut self, token: &TokenDigest) -> Option<TokenEntry> {
        let entry = self.entries.remove(token)?;
        self.by_expiry.remove(&(entry.expires_at, *token));
        if let Some(of_user) = self.by_user.get_mut(&entry.name) {
            of_user.remove(&(entry.expires_at, *token));
            if of_user.is_empty() {
                self.by_user.remove(&entry.name);
            }
        }
        Some(entry)
    }

    /// Removes the expired tokens.
    fn expire(&mut self, now: Instant) {
        while let Some((_, token)) =
            self.by_expiry.first().filter(|(expires_at, _)| *expires_at <= now).copied()
        {
            self.remove(&token);
        }
    }
}

/// Omits token digests and user names.
impl fmt::Debug for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tokens").field("time", &self.ttl).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn sign_in(name: &str, token_digest: TokenDigest, age_seconds: u64) -> SignIn {
        let issued_seconds = unix_seconds() - age_seconds;
        SignIn { name: name.into(), since: 2, token_digest, issued_seconds }
    }

    #[test]
    fn tokens_are_unique_and_found_by_digest() {
        let tokens = Tokens::new(HOUR);
        let (token, digest) = new_token();
        let (other, _) = new_token();
        tokens.add_from_log(&sign_in("ann", digest, 0), false);
        assert_eq!(
            tokens.find_and_extend(&token_digest_of(&token)),
            Some(Principal::user("ann", 2))
        );
        assert_eq!(tokens.find_and_extend(&token_digest_of(&other)), None);
        tokens.clear();
        assert_eq!(tokens.find_and_extend(&token_digest_of(&token)), None);
    }

    #[test]
    fn an_expired_token_from_the_log_is_ignored() {
        let tokens = Tokens::new(HOUR);
        tokens.add_from_log(&sign_in("ann", [1; 32], 3601), false);
        tokens.add_from_log(&sign_in("ann", [2; 32], 3000), false);
        assert_eq!(tokens.find_and_extend(&[1; 32]), None);
        assert!(tokens.find_and_extend(&[2; 32]).is_some());
    }

    #[test]
    fn idle_tokens_expire_and_used_ones_are_extended() {
        let tokens = Tokens::new(HOUR);
        let now = Instant::now();
        let find = |expires_at: Instant, is_sliding| {
            tokens.insert([1; 32], "ann".into(), 2, expires_at, is_sliding);
            let found = tokens.find_and_extend(&[1; 32]).is_some();
            (found, tokens.table.lock().by_expiry.first().map(|(expires_at, _)| *expires_at))
        };
        assert_eq!(find(now, true), (false, None));
        let soon = now + HOUR / 2;
        assert!(matches!(find(soon, true), (true, Some(expires_at)) if expires_at >= now + HOUR));
        assert_eq!(find(soon, false), (true, Some(soon)));
        assert_eq!(tokens.table.lock().by_user.len(), 1);
    }

    #[test]
    fn a_user_with_too_many_tokens_loses_their_own() {
        let tokens = Tokens::new(HOUR);
        tokens.add_from_log(&sign_in("bob", [255; 32], 0), false);
        for number in 0..=TOKENS_PER_USER_MAX {
            let mut token = [0; 32];
            token[..8].copy_from_slice(&number.to_le_bytes());
            tokens.add_from_log(&sign_in("ann", token, 0), false);
        }
        assert_eq!(tokens.find_and_extend(&[0; 32]), None, "the first of ann's");
        assert!(tokens.find_and_extend(&[255; 32]).is_some(), "bob keeps his");
        assert_eq!(tokens.table.lock().entries.len(), TOKENS_PER_USER_MAX + 1);
    }
}
