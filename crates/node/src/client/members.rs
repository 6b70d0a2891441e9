//! Handlers for membership changes and leadership transfer.

use althing_core::NodeId;
use althing_etcd_api::etcdserverpb as pb;
use althing_keyspace::{AccessRequest, Principal};
use althing_replication::runtime::members::{MemberInfo, NewMember, is_peer_url};
use tonic::Status;

use super::credentials::Credentials;
use super::{Api, status};
use crate::members::{ChangeOrTransferError, MemberChangeRejection};
use crate::metrics::Method;

impl Api {
    pub(super) async fn member_add(
        &self,
        credentials: Credentials,
        message: pb::MemberAddRequest,
    ) -> Result<pb::MemberAddResponse, Status> {
        self.run_authenticated(Method::MemberAdd, &credentials, |caller| async move {
            self.handle.require_permission(&caller, AccessRequest::Administer).await?;
            let peer_urls = validate_peer_urls(message.peer_ur_ls)?;
            let pb::MemberAddRequest { is_learner, is_witness, .. } = message;
            let member = NewMember { peer_urls, is_learner, is_witness };
            let node = self.handle.add_member(&caller, member).await?;
            let members = self.members();
            let member = members.iter().find(|member| member.id == node.number()).cloned();
            // etcdctl words its line by this, and scripts match that line.
            let member = member.map(|it| pb::Member { is_learner, ..it });
            let header = Some(self.membership_header());
            Ok(pb::MemberAddResponse { header, member, members })
        })
        .await
    }

    pub(super) async fn member_remove(
        &self,
        credentials: Credentials,
        message: pb::MemberRemoveRequest,
    ) -> Result<pb::MemberRemoveResponse, Status> {
        self.run_authenticated(Method::MemberRemove, &credentials, |caller| async move {
            self.handle.remove_member(&caller, member_id(message.id)?).await?;
            let header = Some(self.membership_header());
            Ok(pb::MemberRemoveResponse { header, members: self.members() })
        })
        .await
    }

    pub(super) async fn member_update(
        &self,
        credentials: Credentials,
        message: pb::MemberUpdateRequest,
    ) -> Result<pb::MemberUpdateResponse, Status> {
        self.run_authenticated(Method::MemberUpdate, &credentials, |caller| async move {
            self.handle.require_permission(&caller, AccessRequest::Administer).await?;
            let peer_urls = validate_peer_urls(message.peer_ur_ls)?;
            self.handle.update_member(&caller, member_id(message.id)?, peer_urls).await?;
            let header = Some(self.membership_header());
            Ok(pb::MemberUpdateResponse { header, members: self.members() })
        })
        .await
    }

    pub(super) async fn member_promote(
        &self,
        credentials: Credentials,
        message: pb::MemberPromoteRequest,
    ) -> Result<pb::MemberPromoteResponse, Status> {
        self.run_authenticated(Method::MemberPromote, &credentials, |caller| async move {
            self.handle.promote_member(&caller, member_id(message.id)?).await?;
            let header = Some(self.membership_header());
            Ok(pb::MemberPromoteResponse { header, members: self.members() })
        })
        .await
    }

    pub(super) async fn member_list(
        &self,
        credentials: Credentials,
        message: pb::MemberListRequest,
    ) -> Result<pb::MemberListResponse, Status> {
        // No permission is required, because some clients discover the endpoints before they log
        // in.
        self.run_authenticated(Method::MemberList, &credentials, |_| async move {
            if message.linearizable {
                self.handle.linearizable_barrier().await?;
            }
            let header = Some(self.membership_header());
            Ok(pb::MemberListResponse { header, members: self.members() })
        })
        .await
    }

    pub(super) async fn move_leader(
        &self,
        credentials: Credentials,
        message: pb::MoveLeaderRequest,
    ) -> Result<pb::MoveLeaderResponse, Status> {
        self.run_authenticated(Method::MoveLeader, &credentials, |caller: Principal| async move {
            self.handle.require_permission(&caller, AccessRequest::Administer).await?;
            // As in etcd, "not leader" takes precedence over an invalid target.
            if self.handle.status().leader != Some(self.handle.node) {
                return Err(status::from_change_error(ChangeOrTransferError::NotLeader));
            }
            let Some(to) = NodeId::new(message.target_id) else {
                return Err(status::from_change_error(ChangeOrTransferError::BadTransferee));
            };
            self.handle.transfer_leadership(&caller, to).await?;
            Ok(pb::MoveLeaderResponse { header: None })
        })
        .await
    }

    /// Builds a header without a revision, as etcd does for membership responses.
    fn membership_header(&self) -> pb::ResponseHeader {
        self.header(0, self.handle.replica.term())
    }

    fn members(&self) -> Vec<pb::Member> {
        let members = self.handle.status().members.into_iter().map(|member| {
            let mut proto = pb::Member {
                id: member.id.number(),
                name: member.name,
                peer_ur_ls: member.peer_urls,
                is_learner: member.is_learner,
                is_witness: member.is_witness,
                ..pb::Member::default()
            };
            // etcd clients assume that every member with client URLs serves keys.
            match member.is_witness {
                true => proto.witness_ur_ls = member.client_urls,
                false => proto.client_ur_ls = member.client_urls,
            }
            proto
        });
        members.collect()
    }
}

fn member_id(id: u64) -> Result<NodeId, Status> {
    NodeId::new(id).ok_or_else(|| status::from_change_error(MemberChangeRejection::NotFound.into()))
}

/// Validates peer URLs and removes consecutive duplicates.
fn validate_peer_urls(mut urls: Vec<String>) -> Result<Vec<String>, Status> {
    let count = urls.len();
    urls.dedup();
    let are_valid =
        (1..=MemberInfo::URLS_MAX).contains(&count) && urls.iter().all(|url| is_peer_url(url));
    if are_valid {
        return Ok(urls);
    }
    Err(Status::invalid_argument("etcdserver: given member URLs are invalid"))
}
