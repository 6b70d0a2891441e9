//! The Alarm and Downgrade calls of the Maintenance service.

use std::collections::BTreeSet;

use althing_etcd_api::etcdserverpb as pb;
use althing_keyspace::{AccessRequest, Alarm, AlarmKind, Command, Principal, Reply};
use pb::alarm_request::AlarmAction;
use pb::downgrade_request::DowngradeAction;
use tonic::Status;

use super::Api;
use super::credentials::Credentials;
use crate::metrics::Method;

impl Api {
    /// Lists, raises or clears alarms.
    ///
    /// A node that is out of space also reports a local NOSPACE alarm, which clears automatically.
    pub(super) async fn alarm(
        &self,
        credentials: Credentials,
        message: pb::AlarmRequest,
    ) -> Result<pb::AlarmResponse, Status> {
        self.run_authenticated(Method::Alarm, &credentials, |caller| async move {
            // `etcdctl endpoint health` lists the alarms, so every user may do that.
            let is_listing = message.action() == AlarmAction::Get;
            self.handle
                .require_permission(
                    &caller,
                    if is_listing { AccessRequest::ClusterInfo } else { AccessRequest::Administer },
                )
                .await?;
            let kind = match message.alarm() {
                pb::AlarmType::None => None,
                pb::AlarmType::Nospace => Some(AlarmKind::NoSpace),
                pb::AlarmType::Corrupt => Some(AlarmKind::Corrupt),
            };
            match (message.action(), kind) {
                (AlarmAction::Get, kind) => Ok(self.list_alarms(&message, kind)),
                (action, Some(kind)) => {
                    let alarm = Alarm { kind, member: message.member_id };
                    self.set_alarm(&caller, alarm, action == AlarmAction::Activate).await
                }
                // etcd accepts a request without a kind and changes nothing.
                (_, None) => {
                    let header =
                        Some(self.header(self.handle.revision(), self.handle.replica.term()));
                    Ok(pb::AlarmResponse { header, alarms: Vec::new() })
                }
            }
        })
        .await
    }

    fn list_alarms(
        &self,
        message: &pb::AlarmRequest,
        kind: Option<AlarmKind>,
    ) -> pb::AlarmResponse {
        let matches_request = |alarm: &Alarm| {
            kind.is_none_or(|kind| kind == alarm.kind)
                && [0, alarm.member].contains(&message.member_id)
        };
        let alarms =
            self.alarms().into_iter().filter(matches_request).map(alarm_to_proto).collect();
        let header = Some(self.header(self.handle.revision(), self.handle.replica.term()));
        pb::AlarmResponse { header, alarms }
    }

    /// Returns the replicated alarms, plus the local NOSPACE alarm if this node is out of space.
    pub(super) fn alarms(&self) -> BTreeSet<Alarm> {
        let mut alarms = self.handle.alarms();
        if self.is_out_of_space() {
            alarms.insert(Alarm { kind: AlarmKind::NoSpace, member: self.handle.node.number() });
        }
        alarms
    }

    /// Whether an alarm of this kind is active, including the local NOSPACE alarm.
    pub(super) fn has_alarm(&self, kind: AlarmKind) -> bool {
        self.handle.has_alarm(kind) || kind == AlarmKind::NoSpace && self.is_out_of_space()
    }

    async fn set_alarm(
        &self,
        caller: &Principal,
        alarm: Alarm,
        is_raised: bool,
    ) -> Result<pb::AlarmResponse, Status> {
        let was_raised = self.alarms().contains(&alarm);
        let applied = self.handle.propose(caller, Command::Alarm { alarm, is_raised }).await?;
        let Reply::Alarm { is_changed, revision } = applied.reply else {
            unreachable!("an alarm command returns an alarm reply");
        };
        let alarms =
            if is_changed || was_raised { vec![alarm_to_proto(alarm)] } else { Vec::new() };
        Ok(pb::AlarmResponse { header: Some(self.header(revision, applied.term)), alarms })
    }

    /// Rejects every downgrade with etcd's error texts, because no earlier version can read this
    /// version's data.
    pub(super) async fn downgrade(
        &self,
        credentials: Credentials,
        message: pb::DowngradeRequest,
    ) -> Result<pb::DowngradeResponse, Status> {
        self.run_authenticated(Method::Downgrade, &credentials, |caller| async move {
            self.handle.require_permission(&caller, AccessRequest::Administer).await?;
            if message.action() == DowngradeAction::Cancel {
                return Err(Status::failed_precondition("etcdserver: no inflight downgrade job"));
            }
            let parts: Vec<&str> = message.version.split('.').collect();
            let is_version = matches!(parts.len(), 2 | 3)
                && parts.iter().all(|part| part.parse::<u32>().is_ok());
            Err(Status::invalid_argument(if is_version {
                "etcdserver: invalid downgrade target version"
            } else {
                "etcdserver: wrong downgrade target version format"
            }))
        })
        .await
    }
}

fn alarm_to_proto(alarm: Alarm) -> pb::AlarmMember {
    let kind = match alarm.kind {
        AlarmKind::NoSpace => pb::AlarmType::Nospace,
        AlarmKind::Corrupt => pb::AlarmType::Corrupt,
    };
    pb::AlarmMember { member_id: alarm.member, alarm: kind.into() }
}
