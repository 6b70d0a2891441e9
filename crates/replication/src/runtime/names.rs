//! The names of a machine and of its cluster, which keep those of others away.
//!
//! In a handshake they follow the protocol. A member without names passes, because a cluster gets
//! its names one member at a time.

use std::fmt;

const SEPARATOR: char = ';';

/// Either can be empty, as both are for the server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    pub machine: String,
    pub cluster: String,
}

impl Names {
    pub(crate) const BYTES_MAX: usize = 64;

    pub(crate) fn is_valid(name: &str) -> bool {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        name.len() <= Self::BYTES_MAX && name.bytes().all(is_plain)
    }

    /// Appends them to `word`, unless both are empty.
    pub(crate) fn after(&self, word: &str) -> String {
        if *self == Self::default() {
            return word.to_owned();
        }
        format!("{word}{SEPARATOR}{}{SEPARATOR}{}", self.machine, self.cluster)
    }

    /// Reverses [`Self::after`].
    pub(crate) fn split(text: &str) -> (&str, Self) {
        let mut parts = text.splitn(3, SEPARATOR);
        let [word, machine, cluster] = [(); 3].map(|()| parts.next().unwrap_or_default());
        (word, Self { machine: machine.to_owned(), cluster: cluster.to_owned() })
    }

    /// Returns whether both have a name for the same thing, and those differ.
    pub(crate) fn contradicts(&self, other: &Self) -> bool {
        self.pairs(other)
            .iter()
            .any(|(own, other)| !own.is_empty() && !other.is_empty() && own != other)
    }

    /// Returns whether these are the `earlier` names, or add to them.
    pub(crate) fn continues(&self, earlier: &Self) -> bool {
        self.pairs(earlier).iter().all(|(own, earlier)| earlier.is_empty() || own == earlier)
    }

    fn pairs<'a>(&'a self, other: &'a Self) -> [(&'a str, &'a str); 2] {
        [(&self.machine, &other.machine), (&self.cluster, &other.cluster)]
    }
}

impl fmt::Display for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.machine.as_str() {
            "" => f.write_str("a machine without a name")?,
            machine => write!(f, "the machine {machine:?}")?,
        }
        match self.cluster.as_str() {
            "" => Ok(()),
            cluster => write!(f, " in the cluster {cluster:?}"),
        }
    }
}
