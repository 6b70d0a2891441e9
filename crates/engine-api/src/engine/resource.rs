//! Resources, their members and fencing tokens.

use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use crate::{Error, ErrorKind};

/// A fencing token, which also orders the members of a wait queue.
///
/// It is greater than the token of every earlier member of the same resource. Send it with every
/// write made under a lock, and let the receiver reject a token lower than one it has seen. That
/// stays safe even if a holder was paused beyond its lease and has not noticed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(NonZeroU64);

impl Token {
    /// Returns `None` unless `number` is between 1 and 2^63 - 1, a range that every database can
    /// store.
    pub fn new(number: u64) -> Option<Self> {
        NonZeroU64::new(number).filter(|number| i64::try_from(number.get()).is_ok()).map(Self)
    }

    /// Returns the token as an integer, from 1 to 2^63 - 1.
    pub const fn number(self) -> u64 {
        self.0.get()
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The kind of a resource. Each kind has a separate namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// A lock with one holder at a time.
    Lock,
    /// A lock with one writer or any number of readers.
    ReadWriteLock,
    /// A semaphore with a fixed number of permits.
    Semaphore,
    /// A leader election.
    Election,
    /// A membership group.
    Group,
    /// A barrier for a fixed number of parties.
    Barrier,
}

impl Kind {
    /// All kinds, in sort order.
    pub const ALL: [Self; 6] = [
        Self::Lock,
        Self::ReadWriteLock,
        Self::Semaphore,
        Self::Election,
        Self::Group,
        Self::Barrier,
    ];

    /// Returns the name used in keys, tables and messages, such as `rwlock`.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Lock => "lock",
            Self::ReadWriteLock => "rwlock",
            Self::Semaphore => "semaphore",
            Self::Election => "election",
            Self::Group => "group",
            Self::Barrier => "barrier",
        }
    }

    /// Returns how many of the first `members` hold a resource of this kind. The others wait.
    /// Returns `None` for a semaphore, because only its clients know the number of permits.
    pub fn holders(self, members: &[Member]) -> Option<usize> {
        let holders = match self {
            Self::Lock | Self::Election => 1,
            Self::ReadWriteLock => members.iter().take_while(|it| it.is_shared).count().max(1),
            Self::Group => members.len(),
            Self::Barrier => 0,
            Self::Semaphore => return None,
        };
        Some(holders.min(members.len()))
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

impl FromStr for Kind {
    type Err = Error;

    /// Parses a name returned by [`Kind::word`].
    fn from_str(word: &str) -> Result<Self, Error> {
        let found = Self::ALL.into_iter().find(|kind| kind.word() == word);
        found.ok_or_else(|| Error::new(ErrorKind::Input, format!("unknown resource kind `{word}`")))
    }
}

/// The kind and name of a lock, election or other primitive. Each resource has one wait queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Resource {
    kind: Kind,
    name: Arc<str>,
}

impl Resource {
    /// Maximum name length in bytes, chosen so that every engine can index it.
    pub const NAME_BYTES_MAX: usize = 512;

    /// Validates a resource name. Names are compared byte by byte, so they are case-sensitive.
    ///
    /// # Errors
    /// The name is empty, too long, or has a control character.
    pub fn new(kind: Kind, name: &str) -> Result<Self, Error> {
        check_name(kind.word(), name)?;
        Ok(Self { kind, name: name.into() })
    }

    /// Returns the kind of primitive.
    pub const fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns the name, without the kind.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the error for a request that does not wait for the holder.
    #[doc(hidden)]
    pub fn busy(&self) -> Error {
        Error::new(ErrorKind::Busy, format!("{self} is held by another client"))
    }
}

/// Formats the resource as the subject of a message, such as "the lock `job`".
impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.kind {
            Kind::Lock => "the lock",
            Kind::ReadWriteLock => "the read-write lock",
            Kind::Semaphore => "the semaphore",
            Kind::Election => "the leadership of",
            Kind::Group => "the membership of",
            Kind::Barrier => "the barrier",
        };
        write!(f, "{what} `{}`", self.name)
    }
}

/// Validates the name of a resource or key. `what` names it in the error.
#[doc(hidden)]
pub fn check_name(what: &str, name: &str) -> Result<(), Error> {
    let input_error = |why: String| {
        let hint = "use 1 to 512 bytes of UTF-8 without control characters";
        Err(Error::new(ErrorKind::Input, format!("the {what} name {why}")).with_hint(hint))
    };
    if name.is_empty() {
        return input_error("is empty".to_owned());
    }
    if name.len() > Resource::NAME_BYTES_MAX {
        return input_error(format!("is too long: {} bytes", name.len()));
    }
    if let Some(found) = name.chars().find(|character| character.is_control()) {
        return input_error(format!("contains the control character {found:?}"));
    }
    Ok(())
}

/// A holder or waiter in the wait queue of a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The fencing token. If the server queues claims itself, a waiter has a provisional token
    /// above all real ones and gets another on admission.
    pub token: Token,
    /// Whether the member is a reader.
    pub is_shared: bool,
    /// Data published by the member, such as its name or address.
    pub payload: Vec<u8>,
    /// Time since the member joined the queue, if the engine records it.
    pub age: Option<Duration>,
}

impl Member {
    /// Returns whether both lists have the same tokens and payloads, in the same order.
    pub fn are_as_known(now: &[Self], known: &[Self]) -> bool {
        let is_same = |(a, b): (&Self, &Self)| a.token == b.token && a.payload == b.payload;
        now.len() == known.len() && now.iter().zip(known).all(is_same)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_an_engine_cannot_store_are_rejected() {
        let longest = "n".repeat(Resource::NAME_BYTES_MAX);
        for good in ["a", " ", "a/b c", "Ünï-çødé 报告 🦀", "%2F..", &longest] {
            assert!(Resource::new(Kind::Lock, good).is_ok(), "{good:?}");
        }
        for bad in ["", "a\0b", "a\nb", "\u{7f}", &(longest + "n")] {
            let refused = Resource::new(Kind::Lock, bad).expect_err(bad);
            assert_eq!(refused.kind(), ErrorKind::Input);
        }
    }

    #[test]
    fn a_token_fits_every_database() {
        assert_eq!(Token::new(0), None);
        assert_eq!(Token::new(1 << 63), None);
        assert_eq!(Token::new((1 << 63) - 1).map(Token::number), Some((1 << 63) - 1));
    }

    #[test]
    fn every_kind_parses_from_its_name() {
        for kind in Kind::ALL {
            assert_eq!(kind.word().parse::<Kind>().expect("a valid kind"), kind);
        }
        assert!("Lock".parse::<Kind>().is_err());
    }
}
