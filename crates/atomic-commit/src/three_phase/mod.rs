//! Three-phase commit: a pre-commit round between voting and commit ensures that no site commits
//! while another is still uncertain.
//!
//! All sites run the same code ([`Site`]). One starts as the coordinator, and any site takes over
//! after a timeout. The [`Termination`] protocol determines how a new coordinator decides:
//!
//! - **By the reachable sites** (Dale Skeen, *Nonblocking Commit Protocols*, 1981). It never blocks
//!   on a failed site. But it treats a timeout as a crash, so in a network partition one side may
//!   commit while the other aborts. It is included for teaching only.
//! - **By quorum**, E3PC (Idit Keidar and Danny Dolev, *Increasing the Resilience of Atomic Commit,
//!   at No Additional Cost*, 1995). A new coordinator needs a majority and follows the latest
//!   attempt that it finds. A connected majority never blocks.
//!
//! | rule | implemented in |
//! |---|---|
//! | q: a site that has not voted aborts on a timeout | [`Site`], `time_out` |
//! | w, p: a site that has voted takes over | [`Site`], `time_out` |
//! | T1 to T4, and the rule of E3PC | [`Termination`] |
//! | Last_Elected: former coordinators are ignored | [`SiteRecord::last_elected`] |
//! | Last_Attempt: the latest attempt may have been decided | [`SiteRecord::last_attempt`] |

mod site;
mod termination;

use std::fmt;

use althing_core::Ballot;

use crate::Decision;

pub use site::Site;
pub use termination::Termination;

/// A site's protocol state. The letters are those of the papers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum State {
    /// q: the site has not voted.
    Working,
    /// w: the site has voted yes.
    Waiting,
    /// p: the site knows that all sites voted yes.
    PreCommitted,
    /// The site knows that an abort is being attempted (quorum termination only).
    PreAborted,
    /// c or a: the site has committed or aborted.
    Decided(Decision),
}

/// A site's durable state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SiteRecord {
    /// The protocol state.
    pub state: State,
    /// The ballot of the latest known coordinator. Requests from earlier ones are ignored.
    pub last_elected: Ballot,
    /// The ballot under which the site last entered [`State::PreCommitted`] or
    /// [`State::PreAborted`].
    pub last_attempt: Ballot,
}

/// The messages of three-phase commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Message {
    /// First coordinator → site: requests a vote.
    Prepare,
    /// Site → first coordinator: true for yes.
    Vote(bool),
    /// New coordinator → site: requests the site's state.
    Inquire(Ballot),
    /// Site → new coordinator: the response to `Inquire`.
    Report(Ballot, SiteRecord),
    /// Coordinator → site: pre-commit or pre-abort.
    Attempt(Ballot, Decision),
    /// Site → coordinator: acknowledges an `Attempt`.
    Ready(Ballot),
    /// The final decision.
    Decide(Decision),
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Working => f.write_str("working"),
            Self::Waiting => f.write_str("waiting"),
            Self::PreCommitted => f.write_str("pre-committed"),
            Self::PreAborted => f.write_str("pre-aborted"),
            Self::Decided(decision) => decision.fmt(f),
        }
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Prepare => f.write_str("Prepare"),
            Self::Vote(true) => f.write_str("Vote(yes)"),
            Self::Vote(false) => f.write_str("Vote(no)"),
            Self::Inquire(ballot) => write!(f, "Inquire({ballot})"),
            Self::Report(ballot, SiteRecord { state, .. }) => {
                write!(f, "Report({ballot}, {state})")
            }
            Self::Attempt(ballot, Decision::Commit) => write!(f, "PreCommit({ballot})"),
            Self::Attempt(ballot, Decision::Abort) => write!(f, "PreAbort({ballot})"),
            Self::Ready(ballot) => write!(f, "Ready({ballot})"),
            Self::Decide(decision) => write!(f, "Decide({decision})"),
        }
    }
}
