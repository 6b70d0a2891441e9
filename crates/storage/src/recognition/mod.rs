//! Decides whether two nodes with equal cluster IDs belong to the same cluster.
//!
//! A leader commits a random [`ClusterIdentity`]. Each node then stores it in its
//! [`IdentityRecord`], because after a restart it does not know what is committed. Before any other
//! message, two nodes exchange an [`Introduction`], from which both derive the same [`Relation`].
//!
//! A member that lags has no identity yet, and neither has its namesake in a cluster that is just
//! starting. So a node also records which members have stored the identity. Those never come
//! without it.
//!
//! # Undetected strangers
//! A node without a stored identity passes for a member that has never been seen with one. The
//! exception is a log from before identities under the name of a member that has never started.

pub(crate) mod record;

use althing_core::ClusterIdentity;
use althing_core::codec::{DecodeError, Reader, Writer};

pub use record::IdentityRecord;

/// What a node says about its cluster to one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Introduction {
    claim: Claim,
    demand: Demand,
}

/// How two nodes treat each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Relation {
    /// They have the same identity, or neither has one. Each believes the other's verdict that it
    /// was removed or rolled back.
    Trusted,
    /// One may still have to learn the identity. They exchange messages, but believe no verdict.
    Unproven,
    /// They belong to different clusters, and exchange nothing.
    Strangers,
}

/// What a node has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Claim {
    Nothing,
    /// A log that a version without identities has begun.
    OlderLog,
    /// An identity in its log, which another leader may still replace.
    Logged(ClusterIdentity),
    /// A committed identity in its record.
    Stored(ClusterIdentity),
}

/// What a node requires of the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Demand {
    Nothing = 0,
    NoOlderLog = 1,
    SameIdentity = 2,
}

impl Introduction {
    /// That of a node without data.
    pub const NEW: Self = Self { claim: Claim::Nothing, demand: Demand::Nothing };

    /// Returns the relation between the two senders. Their order does not matter.
    pub fn relation(self, other: Self) -> Relation {
        if self.identity() == other.identity() {
            Relation::Trusted
        } else if self.excludes(other) || other.excludes(self) {
            Relation::Strangers
        } else {
            Relation::Unproven
        }
    }

    /// Returns the sender's identity, committed or not.
    pub const fn identity(self) -> Option<ClusterIdentity> {
        self.claim.identity()
    }

    /// Returns the identity in the sender's record, which never changes.
    pub const fn stored(self) -> Option<ClusterIdentity> {
        self.claim.stored()
    }

    /// Appends the introduction to `writer`.
    pub fn encode(self, writer: &mut Writer<'_>) {
        self.claim.encode(writer);
        writer.u8(self.demand as u8);
    }

    /// Decodes an introduction.
    ///
    /// # Errors
    /// The input ends early, or a tag is unknown.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let claim = Claim::decode(reader)?;
        let demand = match reader.u8()? {
            0 => Demand::Nothing,
            1 => Demand::NoOlderLog,
            2 => Demand::SameIdentity,
            tag => return Err(DecodeError::UnknownTag { what: "identity demand", tag }),
        };
        Ok(Self { claim, demand })
    }

    /// Whether the sender rejects a peer that does not have its identity.
    const fn excludes(self, other: Self) -> bool {
        matches!(
            (self.claim, self.demand, other.claim),
            (Claim::Stored(_), _, Claim::Stored(_))
                | (_, Demand::SameIdentity, _)
                | (_, Demand::NoOlderLog, Claim::OlderLog)
        )
    }
}

impl Claim {
    const fn identity(self) -> Option<ClusterIdentity> {
        match self {
            Self::Nothing | Self::OlderLog => None,
            Self::Logged(identity) | Self::Stored(identity) => Some(identity),
        }
    }

    const fn stored(self) -> Option<ClusterIdentity> {
        if let Self::Stored(identity) = self { Some(identity) } else { None }
    }

    fn encode(self, writer: &mut Writer<'_>) {
        writer.u8(match self {
            Self::Nothing => 0,
            Self::OlderLog => 1,
            Self::Logged(_) => 2,
            Self::Stored(_) => 3,
        });
        if let Some(identity) = self.identity() {
            writer.u64(identity.number());
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match reader.u8()? {
            0 => Self::Nothing,
            1 => Self::OlderLog,
            2 => Self::Logged(ClusterIdentity::new(reader.u64()?)),
            3 => Self::Stored(ClusterIdentity::new(reader.u64()?)),
            tag => return Err(DecodeError::UnknownTag { what: "identity claim", tag }),
        })
    }
}

#[cfg(test)]
mod tests {
    use althing_core::{Configuration, NodeId};

    use super::Relation::{Strangers, Trusted, Unproven};
    use super::*;

    const OURS: ClusterIdentity = ClusterIdentity::new(1);
    const OTHER: ClusterIdentity = ClusterIdentity::new(2);
    const PEER: NodeId = NodeId::new(2).expect("not zero");

    fn relations(record: &IdentityRecord) -> [Relation; 6] {
        let ours = record.introduce(PEER, &Configuration::default(), false);
        let claims = [
            Claim::Nothing,
            Claim::OlderLog,
            Claim::Logged(OTHER),
            Claim::Stored(OTHER),
            Claim::Logged(OURS),
            Claim::Stored(OURS),
        ];
        claims.map(|claim| {
            let theirs = Introduction { claim, ..ours };
            let mut bytes = Vec::new();
            theirs.encode(&mut Writer(&mut bytes));
            assert_eq!(Introduction::decode(&mut Reader::new(&bytes)), Ok(theirs));
            let theirs = Introduction { claim, demand: Demand::Nothing };
            assert_eq!(ours.relation(theirs), theirs.relation(ours));
            ours.relation(theirs)
        })
    }

    #[test]
    fn the_relation_follows_what_a_node_knows_of_the_member() {
        let mut record = IdentityRecord::new(false);
        assert_eq!(relations(&record), [Trusted, Trusted, Unproven, Unproven, Unproven, Unproven]);
        record.commit(OURS);
        assert_eq!(
            relations(&record),
            [Unproven, Strangers, Unproven, Strangers, Trusted, Trusted]
        );
        record.meet(PEER, None);
        assert_eq!(relations(&record), [Unproven, Unproven, Unproven, Strangers, Trusted, Trusted]);
        for later in [Some(OURS), None, Some(OTHER)] {
            record.meet(PEER, later);
            let expected = [Strangers, Strangers, Strangers, Strangers, Trusted, Trusted];
            assert_eq!(relations(&record), expected);
        }
    }
}
