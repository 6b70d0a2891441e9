use std::num::NonZeroU32;

use super::line::Token;

/// Whom a claim waits for: the rule of every primitive, and the only place that has it.
///
/// A claim is admitted once fewer than [`Access::permits`] of the places before it stand in its
/// way. Until then it waits for one of the *nearest* that many to go. That is enough, for while all
/// of them are there it cannot be admitted; and it wakes few: one for each release of a lock, and
/// as many as a semaphore has permits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Access {
    /// Waits for everybody before it: a lock, a writer, a leader.
    Exclusive,
    /// Waits for those before it that are not shared: a reader.
    Shared,
    /// Waits until fewer than this many are before it: one of a semaphore's permits.
    Permit(NonZeroU32),
    /// Waits for nobody: a member of a group.
    Open,
}

impl Access {
    /// Whether the place lets others that are shared hold at the same time.
    pub const fn is_shared(self) -> bool {
        matches!(self, Self::Shared)
    }

    /// Whether who holds so may also do what `wanted` allows.
    pub(crate) fn covers(self, wanted: Self) -> bool {
        self == wanted || self == Self::Exclusive && wanted == Self::Shared
    }

    /// How many places in its way are too many; `None` where nobody is in its way.
    pub const fn permits(self) -> Option<NonZeroU32> {
        match self {
            Self::Exclusive | Self::Shared => Some(NonZeroU32::MIN),
            Self::Permit(permits) => Some(permits),
            Self::Open => None,
        }
    }

    /// The places that a claim has to wait for, out of all `before` it, the nearest first, each
    /// with whether it is shared.
    pub fn ahead(self, before: impl IntoIterator<Item = (Token, bool)>) -> Vec<Token> {
        let Some(permits) = self.permits() else { return Vec::new() };
        let in_the_way = before.into_iter().filter(|(_, shared)| !(self.is_shared() && *shared));
        in_the_way.map(|(token, _)| token).take(permits.get() as usize).collect()
    }
}

/// Where a claim stands in its line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueuePosition {
    /// The number of its place.
    pub token: Token,
    /// The nearest places before it that stand in its way, as [`Access::ahead`] gives them: never
    /// more than it has permits.
    ///
    /// Where a server lines claims up by itself, and tells nobody who is before whom, this is the
    /// place in which the claim waits: it has another one when it is its turn.
    pub ahead: Vec<Token>,
}

impl QueuePosition {
    /// Whether the claim holds what it wants.
    pub fn is_admitted(&self, access: Access) -> bool {
        access.permits().is_none_or(|permits| self.ahead.len() < permits.get() as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(number: u64) -> Token {
        Token::new(number).expect("not zero")
    }

    /// Who holds, when the line is made of these, each with the number of its place.
    fn holders(line: &[Access]) -> Vec<u64> {
        let numbered: Vec<(u64, Access)> = (1..).zip(line.iter().copied()).collect();
        let is_holder = |(number, access): &(u64, Access)| {
            let before = numbered.iter().rev().filter(|(other, _)| other < number);
            let ahead = access.ahead(before.map(|(other, who)| (token(*other), who.is_shared())));
            QueuePosition { token: token(*number), ahead }.is_admitted(*access)
        };
        numbered.iter().filter(|place| is_holder(place)).map(|(number, _)| *number).collect()
    }

    #[test]
    fn who_holds_follows_from_who_is_before() {
        use Access::{Exclusive, Open, Shared};
        let permit = Access::Permit(NonZeroU32::new(2).expect("two"));
        assert_eq!(holders(&[Exclusive, Exclusive, Exclusive]), [1]);
        assert_eq!(holders(&[Shared, Shared, Exclusive, Shared]), [1, 2]);
        assert_eq!(holders(&[Exclusive, Shared, Shared]), [1]);
        assert_eq!(holders(&[permit, permit, permit, permit]), [1, 2]);
        assert_eq!(holders(&[Open, Open, Open]), [1, 2, 3]);
    }

    #[test]
    fn a_claim_waits_for_the_nearest() {
        let before = [(token(9), true), (token(7), false), (token(4), true), (token(2), false)];
        let permit = Access::Permit(NonZeroU32::new(3).expect("three"));
        assert_eq!(Access::Exclusive.ahead(before), [token(9)]);
        assert_eq!(Access::Shared.ahead(before), [token(7)]);
        assert_eq!(permit.ahead(before), [token(9), token(7), token(4)]);
        assert_eq!(Access::Open.ahead(before), []);
    }
}
