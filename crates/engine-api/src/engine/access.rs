//! The admission rule: which earlier members block a claim.

use std::num::NonZeroU32;

use super::resource::Token;

/// The access mode of a claim, which determines the earlier members that block it. All primitives
/// use this one rule.
///
/// A claim is admitted once fewer than [`Access::permits`] earlier members block it. Until then it
/// watches only that many blockers, the *nearest* ones, because it cannot be admitted while all of
/// them remain. A release therefore wakes one waiter of a lock, and as many waiters of a semaphore
/// as it has permits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Access {
    /// Blocked by every earlier member: a lock holder, writer or leader.
    Exclusive,
    /// Blocked by earlier members that are not shared: a reader.
    Shared,
    /// Admitted once fewer than this number of members are ahead: a semaphore permit.
    Permit(NonZeroU32),
    /// Never blocked: a group member or a party at a barrier.
    Open,
}

impl Access {
    /// Returns whether this is a reader's access.
    pub const fn is_shared(self) -> bool {
        matches!(self, Self::Shared)
    }

    /// Returns whether holding this access also grants `wanted`.
    #[doc(hidden)]
    pub fn covers(self, wanted: Self) -> bool {
        self == wanted || self == Self::Exclusive && wanted == Self::Shared
    }

    /// Returns the number of blockers at which a claim must wait, or `None` if it never waits.
    pub const fn permits(self) -> Option<NonZeroU32> {
        match self {
            Self::Exclusive | Self::Shared => Some(NonZeroU32::MIN),
            Self::Permit(permits) => Some(permits),
            Self::Open => None,
        }
    }

    /// Selects the nearest members that block a claim. `before` lists all earlier members, nearest
    /// first, as `(token, is_shared)`.
    pub fn ahead(self, before: impl IntoIterator<Item = (Token, bool)>) -> Vec<Token> {
        let Some(permits) = self.permits() else { return Vec::new() };
        let blockers = before.into_iter().filter(|(_, shared)| !(self.is_shared() && *shared));
        blockers.map(|(token, _)| token).take(permits.get() as usize).collect()
    }
}

/// The position of a claim in its wait queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueuePosition {
    /// The claim's fencing token.
    pub token: Token,
    /// The nearest blocking members, as selected by [`Access::ahead`]; at most one per permit.
    ///
    /// If the server queues claims itself and does not reveal their order, this is the waiting
    /// claim's own provisional token. The claim gets another token on admission.
    pub ahead: Vec<Token>,
}

impl QueuePosition {
    /// Returns whether a claim with this access holds the resource.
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

    /// Returns the 1-based positions of the holders in a queue with these access modes.
    fn holders(resource: &[Access]) -> Vec<u64> {
        let numbered: Vec<(u64, Access)> = (1..).zip(resource.iter().copied()).collect();
        let is_holder = |(number, access): &(u64, Access)| {
            let before = numbered.iter().rev().filter(|(other, _)| other < number);
            let ahead =
                access.ahead(before.map(|(other, access)| (token(*other), access.is_shared())));
            QueuePosition { token: token(*number), ahead }.is_admitted(*access)
        };
        numbered.iter().filter(|member| is_holder(member)).map(|(number, _)| *number).collect()
    }

    #[test]
    fn admission_depends_on_the_earlier_members() {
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
