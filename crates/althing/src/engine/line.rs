use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use crate::{Error, ErrorKind};

/// The number of a place in a line, and the fencing token of what it gets.
///
/// It is greater than that of every place which the same line ever had. Send it along with whatever
/// is done under a lock, and let the receiver refuse what carries a smaller one than it has seen:
/// that holds also where a holder was stopped for longer than its lease and does not know it yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(NonZeroU64);

impl Token {
    /// The token of this number, from 1 to 2^63 - 1, so that it fits every database's integers.
    pub fn new(number: u64) -> Option<Self> {
        NonZeroU64::new(number).filter(|number| i64::try_from(number.get()).is_ok()).map(Self)
    }

    /// The number.
    pub const fn number(self) -> u64 {
        self.0.get()
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// What a line is for. Lines of different kinds never meet, also under one name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// One holder at a time.
    Lock,
    /// One writer, or any number of readers.
    ReadWriteLock,
    /// A number of holders at a time.
    Semaphore,
    /// One leader, who says something.
    Election,
    /// All who are there.
    Group,
    /// All who have come.
    Barrier,
}

impl Kind {
    /// All of them.
    pub const ALL: [Self; 6] = [
        Self::Lock,
        Self::ReadWriteLock,
        Self::Semaphore,
        Self::Election,
        Self::Group,
        Self::Barrier,
    ];

    /// The word for it in keys, tables and messages.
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
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

impl FromStr for Kind {
    type Err = Error;

    /// Reads a word that [`Kind::word`] gives.
    fn from_str(word: &str) -> Result<Self, Error> {
        let found = Self::ALL.into_iter().find(|kind| kind.word() == word);
        found.ok_or_else(|| Error::new(ErrorKind::Input, format!("unknown resource kind `{word}`")))
    }
}

/// Which line: what it is for, and its name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Resource {
    kind: Kind,
    name: Arc<str>,
}

impl Resource {
    /// The longest name, in bytes: what every engine can keep in an index.
    pub const NAME_BYTES_MAX: usize = 512;

    /// The line of this kind and name. Names are compared byte by byte: case counts, and so does
    /// everything else.
    ///
    /// # Errors
    /// The name is empty, too long, or has a control character.
    pub fn new(kind: Kind, name: &str) -> Result<Self, Error> {
        check_name(kind.word(), name)?;
        Ok(Self { kind, name: name.into() })
    }

    /// What it is for.
    pub const fn kind(&self) -> Kind {
        self.kind
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The error of who does not want to wait.
    pub(crate) fn busy(&self) -> Error {
        Error::new(ErrorKind::Busy, format!("{self} is held by another client"))
    }
}

/// What is held of it, as a sentence begins with it.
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

/// Whether `name` can be the name of a line or a key.
pub(crate) fn check_name(what: &str, name: &str) -> Result<(), Error> {
    let wrong = |why: String| {
        let hint = "use 1 to 512 bytes of UTF-8 without control characters";
        Err(Error::new(ErrorKind::Input, format!("the {what} name {why}")).with_hint(hint))
    };
    if name.is_empty() {
        return wrong("is empty".to_owned());
    }
    if name.len() > Resource::NAME_BYTES_MAX {
        return wrong(format!("is too long: {} bytes", name.len()));
    }
    if let Some(found) = name.chars().find(|character| character.is_control()) {
        return wrong(format!("contains the control character {found:?}"));
    }
    Ok(())
}

/// Somebody's place in a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its number. Where a server lines claims up by itself, a place that waits has one above all
    /// tokens, and gets another when it is its turn.
    pub token: Token,
    /// Whether it lets others that are shared hold at the same time.
    pub is_shared: bool,
    /// What its owner says: who they are, where they can be found, or anything.
    pub payload: Vec<u8>,
    /// How long it has been there, where the engine knows.
    pub age: Option<Duration>,
}

impl Member {
    /// Whether a line is as it was known: the same places, which say the same.
    pub fn are_as_known(now: &[Self], known: &[Self]) -> bool {
        let is_same = |(a, b): (&Self, &Self)| a.token == b.token && a.payload == b.payload;
        now.len() == known.len() && now.iter().zip(known).all(is_same)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_refused_only_for_what_an_engine_cannot_keep() {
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
    fn every_kind_is_read_back_from_its_word() {
        for kind in Kind::ALL {
            assert_eq!(kind.word().parse::<Kind>().expect("its own word"), kind);
        }
        assert!("Lock".parse::<Kind>().is_err());
    }
}
