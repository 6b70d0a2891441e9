//! The line of a group's idle consumers, so that a message wakes one of them and not all.
//!
//! A consumer whose claim finds nothing joins at the front. A change *calls* as many from the front
//! as it has messages, and they leave the line. One that cannot answer its call passes it on. No
//! message depends on the line, because every consumer also polls.

use std::time::Duration;

use super::idle::SAFETY_POLL;

/// The longest default interval between two claims of an idle consumer.
pub const POLL_MAX: Duration = Duration::from_secs(16);

/// Returns the default interval between two claims of a consumer with `rank` others before it.
/// Those find most messages whose call was lost. Each consumer still sees a lease before it ends.
pub fn poll_interval(rank: usize, lease: Duration) -> Duration {
    let longest = (lease / 2).clamp(SAFETY_POLL, POLL_MAX);
    Duration::from_secs(rank as u64).clamp(SAFETY_POLL, longest)
}

#[test]
fn the_front_polls_as_a_lone_consumer_and_the_others_within_half_a_lease() {
    let seconds = |rank, lease| poll_interval(rank, Duration::from_secs(lease)).as_secs();
    assert_eq!([0, 2, 3, 1000].map(|rank| seconds(rank, 30)), [2, 2, 3, 15]);
    assert_eq!([1, 3600].map(|lease| seconds(1000, lease)), [2, 16]);
}
