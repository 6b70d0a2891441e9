//! Membership changes: validation, translation to configuration steps, and wire encoding.

use std::collections::BTreeMap;

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_core::{Change, Configuration, InvalidChange, NodeId, Quorum as _};

use super::info::{MemberInfo, decode_strings, encode_strings};
use super::view::MembershipView;

/// A membership change that an operator requests. Repeating a completed change is harmless.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a learner with a new member ID.
    Add { node: NodeId, peer_urls: Vec<String>, auto_promote: bool, is_witness: bool },
    /// Removes a member permanently.
    Remove { node: NodeId },
    /// Promotes a learner to voter.
    Promote { node: NodeId },
    /// Replaces the peer URLs of a member.
    UpdateUrls { node: NodeId, peer_urls: Vec<String> },
}

/// The reason why a membership change was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberChangeRejection {
    #[error("the member does not exist or was removed")]
    NotFound,
    #[error("another member already uses one of the peer URLs")]
    PeerUrlsExist,
    #[error("the member to promote is already a voter")]
    NotALearner,
    #[error("the learner to promote is unreachable or too far behind the leader")]
    NotReady,
    #[error("the configuration has reached its limit of members or of removed IDs")]
    TooMany,
    #[error("the change would leave no voters")]
    NotEnoughStarted,
    #[error("the leader cannot reach a quorum of the resulting voters")]
    Unhealthy,
    #[error("the cluster already has a witness")]
    SecondWitness,
    #[error("a witness needs two other voters")]
    WitnessTooEarly,
}

impl MemberChangeRejection {
    const ALL: [Self; 9] = [
        Self::NotFound,
        Self::PeerUrlsExist,
        Self::NotALearner,
        Self::NotReady,
        Self::TooMany,
        Self::NotEnoughStarted,
        Self::Unhealthy,
        Self::SecondWitness,
        Self::WitnessTooEarly,
    ];

    pub(super) fn encode(self, writer: &mut Writer<'_>) {
        writer.u8(self as u8);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let tag = reader.u8()?;
        let error = Self::ALL.get(usize::from(tag)).copied();
        error.ok_or(DecodeError::UnknownTag { what: "reason", tag })
    }
}

impl From<InvalidChange> for MemberChangeRejection {
    fn from(invalid: InvalidChange) -> Self {
        match invalid {
            InvalidChange::NotAMember(_) | InvalidChange::WasRemoved(_) => Self::NotFound,
            InvalidChange::NotALearner(_) => Self::NotALearner,
            InvalidChange::NoVoters => Self::NotEnoughStarted,
            InvalidChange::SecondWitness(_) => Self::SecondWitness,
            InvalidChange::TooManyMembers | InvalidChange::TooManyRemoved => Self::TooMany,
            InvalidChange::Nothing
            | InvalidChange::AlreadyMember(_)
            | InvalidChange::MetadataTooLong(_) => {
                unreachable!("no plan has {invalid:?}")
            }
        }
    }
}

impl MemberChange {
    pub(crate) const fn node(&self) -> NodeId {
        match self {
            Self::Add { node, .. }
            | Self::Remove { node }
            | Self::Promote { node }
            | Self::UpdateUrls { node, .. } => *node,
        }
    }

    /// Whether `configuration` already reflects this change.
    pub(crate) fn is_reflected_in(
        &self,
        membership: &MembershipView,
        configuration: &Configuration,
    ) -> bool {
        if configuration.is_joint() {
            return false;
        }
        match self {
            // The addition also succeeded if the member has been removed since.
            Self::Add { node, .. } => {
                configuration.contains(*node) || configuration.was_removed(*node)
            }
            Self::Remove { node } => configuration.was_removed(*node),
            Self::Promote { node } => configuration.voters().contains(*node),
            Self::UpdateUrls { node, peer_urls } => {
                let member_infos = membership.member_infos(configuration);
                member_infos.get(node).is_some_and(|info| info.peer_urls == *peer_urls)
            }
        }
    }

    /// Returns the configuration steps for this change and the resulting configuration.
    /// `configuration` must not be joint.
    pub(crate) fn plan_steps(
        &self,
        membership: &MembershipView,
        configuration: &Configuration,
    ) -> Result<(Vec<Change>, Configuration), MemberChangeRejection> {
        let member_infos = membership.member_infos(configuration);
        let node = self.node();
        let is_new = matches!(self, Self::Add { .. });

        if !is_new && !configuration.contains(node) {
            return Err(MemberChangeRejection::NotFound);
        }

        if let Self::Add { peer_urls, .. } | Self::UpdateUrls { peer_urls, .. } = self {
            let has = |(other, info): (&NodeId, &MemberInfo)| {
                *other != node && info.peer_urls.iter().any(|url| peer_urls.contains(url))
            };
            if member_infos.iter().any(has) {
                return Err(MemberChangeRejection::PeerUrlsExist);
            }
        }

        let is_early = configuration.voters().nodes().len() < 2;
        if matches!(self, Self::Add { is_witness: true, .. }) && is_early {
            return Err(MemberChangeRejection::WitnessTooEarly);
        }

        let mut steps = missing_metadata_steps(configuration, &member_infos, node);
        steps.push(self.to_config_change(&member_infos));
        let next = configuration.changed(&steps)?;
        Ok((steps, next))
    }

    fn to_config_change(&self, member_infos: &BTreeMap<NodeId, MemberInfo>) -> Change {
        match self.clone() {
            Self::Add { node, peer_urls, auto_promote, is_witness } => {
                let info = MemberInfo { name: String::new(), peer_urls, auto_promote }.encode();
                if is_witness {
                    Change::AddWitness { node, metadata: info }
                } else {
                    Change::AddLearner { node, metadata: info }
                }
            }
            Self::Remove { node } => Change::Remove { node },
            Self::Promote { node } => Change::Promote { node },
            Self::UpdateUrls { node, peer_urls } => {
                let info = member_infos.get(&node).cloned().unwrap_or_default();
                Change::SetMetadata { node, metadata: MemberInfo { peer_urls, ..info }.encode() }
            }
        }
    }

    pub(super) fn encode(&self, writer: &mut Writer<'_>) {
        let tag = match self {
            Self::Add { is_witness: false, .. } => 1,
            Self::Add { is_witness: true, .. } => 5,
            Self::Remove { .. } => 2,
            Self::Promote { .. } => 3,
            Self::UpdateUrls { .. } => 4,
        };
        writer.u8(tag);
        writer.u64(self.node().number());
        match self {
            Self::Add { peer_urls, auto_promote, .. } => {
                encode_strings(peer_urls, writer);
                writer.bool(*auto_promote);
            }
            Self::UpdateUrls { peer_urls, .. } => encode_strings(peer_urls, writer),
            Self::Remove { .. } | Self::Promote { .. } => {}
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let tag = reader.u8()?;
        let zero_id = DecodeError::Invalid { what: "node zero" };
        let node = NodeId::new(reader.u64()?).ok_or(zero_id)?;
        Ok(match tag {
            1 | 5 => {
                let peer_urls = decode_strings(reader)?;
                Self::Add { node, peer_urls, auto_promote: reader.bool()?, is_witness: tag == 5 }
            }
            2 => Self::Remove { node },
            3 => Self::Promote { node },
            4 => Self::UpdateUrls { node, peer_urls: decode_strings(reader)? },
            tag => return Err(DecodeError::UnknownTag { what: "membership change", tag }),
        })
    }
}

/// Returns steps that store the missing metadata of all initial members except `changing`.
fn missing_metadata_steps(
    configuration: &Configuration,
    member_infos: &BTreeMap<NodeId, MemberInfo>,
    changing: NodeId,
) -> Vec<Change> {
    let is_empty = |node: &NodeId, bytes: &[u8]| bytes.is_empty() && *node != changing;
    let empty = configuration.members().filter(|(node, bytes)| is_empty(node, bytes));
    let known = empty.filter_map(|(node, _)| Some((node, member_infos.get(&node)?)));
    known.map(|(node, info)| Change::SetMetadata { node, metadata: info.encode() }).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::runtime::members::info::address;
    use crate::runtime::tests::node;

    fn url(number: u64) -> Vec<String> {
        vec![format!("http://n{number}:2380")]
    }

    fn initial_cluster() -> (MembershipView, Configuration) {
        let info = |number| MemberInfo {
            name: format!("n{number}"),
            peer_urls: url(number),
            auto_promote: false,
        };
        let initial_members = (1..=3).map(|number| (node(number), info(number))).collect();
        let membership = MembershipView {
            initial_members: Arc::new(initial_members),
            ..MembershipView::default()
        };
        (membership, Configuration::of((1..=3).map(node)))
    }

    fn add(number: u64) -> MemberChange {
        let peer_urls = url(number);
        MemberChange::Add { node: node(number), peer_urls, auto_promote: true, is_witness: false }
    }

    #[test]
    fn the_first_change_stores_the_initial_members_addresses() {
        let (membership, initial_members) = initial_cluster();
        let (_, next) =
            add(4).plan_steps(&membership, &initial_members).expect("the change is valid");
        let elsewhere = MembershipView::default();
        let member_infos = elsewhere.member_infos(&next);
        for number in 1..=4 {
            assert_eq!(
                member_infos[&node(number)].peer_urls,
                url(number),
                "a new node learns all addresses"
            );
        }
        assert!(
            add(4).is_reflected_in(&elsewhere, &next)
                && !add(4).is_reflected_in(&elsewhere, &initial_members)
        );
        assert!(next.is_learner(node(4)), "a new member starts as a learner");
        let (steps, _) = add(5).plan_steps(&elsewhere, &next).expect("the change is valid");
        assert_eq!(steps.len(), 1, "metadata is written only once");
    }

    #[test]
    fn invalid_changes_are_rejected_with_their_reasons() {
        let (membership, initial_members) = initial_cluster();
        let refused =
            |change: MemberChange| change.plan_steps(&membership, &initial_members).map(|_| ());
        let node4 = node(4);
        let node1 = node(1);
        assert_eq!(
            refused(MemberChange::Remove { node: node4 }),
            Err(MemberChangeRejection::NotFound)
        );
        assert_eq!(
            refused(MemberChange::Promote { node: node1 }),
            Err(MemberChangeRejection::NotALearner)
        );
        let moved = MemberChange::UpdateUrls { node: node1, peer_urls: url(2) };
        assert_eq!(refused(moved), Err(MemberChangeRejection::PeerUrlsExist));
        let twice = MemberChange::Add {
            node: node4,
            peer_urls: url(3),
            auto_promote: true,
            is_witness: false,
        };
        assert_eq!(refused(twice), Err(MemberChangeRejection::PeerUrlsExist));
        let alone = Configuration::of([node1]);
        let last = MemberChange::Remove { node: node1 }.plan_steps(&membership, &alone).map(|_| ());
        assert_eq!(last, Err(MemberChangeRejection::NotEnoughStarted));
    }

    #[test]
    fn a_witness_joins_as_a_learner_and_must_be_unique() {
        let (membership, initial_members) = initial_cluster();
        let witness = |number| MemberChange::Add {
            node: node(number),
            peer_urls: url(number),
            auto_promote: true,
            is_witness: true,
        };
        let (_, next) =
            witness(4).plan_steps(&membership, &initial_members).expect("the change is valid");
        assert!(next.is_learner(node(4)) && next.is_witness(node(4)));
        let second = witness(5).plan_steps(&membership, &next).map(|_| ());
        assert_eq!(second, Err(MemberChangeRejection::SecondWitness));
        let early = witness(5).plan_steps(&membership, &Configuration::of([node(1)])).map(|_| ());
        assert_eq!(early, Err(MemberChangeRejection::WitnessTooEarly));
    }

    #[test]
    fn a_member_that_moves_keeps_its_name() {
        let (membership, initial_members) = initial_cluster();
        let change = MemberChange::UpdateUrls { node: node(2), peer_urls: url(9) };
        let (_, next) =
            change.plan_steps(&membership, &initial_members).expect("the change is valid");
        let info = &membership.member_infos(&next)[&node(2)];
        assert_eq!((info.name.as_str(), &info.peer_urls), ("n2", &url(9)));
        assert!(change.is_reflected_in(&membership, &next));
        // The addresses from the settings are a fallback, in case all members have moved.
        let membership = MembershipView { current: Arc::new(next), ..membership };
        let addresses = |number| url(number).iter().map(|it| address(it).to_owned()).collect();
        let wanted: Vec<String> =
            [9, 2].into_iter().flat_map::<Vec<String>, _>(addresses).collect();
        assert_eq!(membership.addresses()[&node(2)], wanted);
        assert_eq!(membership.addresses()[&node(1)], addresses(1));
    }

    #[test]
    fn changes_and_errors_round_trip() {
        let peer_urls = url(6);
        let changes = [
            add(4),
            MemberChange::Add { node: node(6), peer_urls, auto_promote: false, is_witness: true },
            MemberChange::Remove { node: node(1) },
            MemberChange::Promote { node: node(2) },
            MemberChange::UpdateUrls { node: node(3), peer_urls: url(5) },
        ];
        for change in changes {
            let mut bytes = Vec::new();
            change.encode(&mut Writer(&mut bytes));
            assert_eq!(MemberChange::decode(&mut Reader::new(&bytes)), Ok(change));
        }
        for error in MemberChangeRejection::ALL {
            let mut bytes = Vec::new();
            error.encode(&mut Writer(&mut bytes));
            assert_eq!(MemberChangeRejection::decode(&mut Reader::new(&bytes)), Ok(error));
        }
    }
}
