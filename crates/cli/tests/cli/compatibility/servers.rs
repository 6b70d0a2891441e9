//! Cases for the Cluster and Maintenance services. Most values are specific to a server, so only
//! the presence of fields is compared.

use althing_etcd_api::etcdserverpb as pb;
use pb::cluster_client::ClusterClient;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::maintenance_client::MaintenanceClient;
use tonic::Response;
use tonic::transport::Channel;

use crate::compatibility::Recorder;
use crate::compatibility::fields::present;

pub(crate) async fn record(recorder: &mut Recorder) {
    members(recorder).await;
    maintenance(recorder).await;
}

pub(crate) async fn record_empty_store(recorder: &mut Recorder) {
    let response =
        MaintenanceClient::new(recorder.channel()).hash_kv(pb::HashKvRequest::default()).await;
    let response = response.map(|response| response.map(|hash| hash.compact_revision));
    recorder.response("Maintenance.HashKV", "before the first compaction", response);
}

async fn members(recorder: &mut Recorder) {
    let mut cluster = ClusterClient::new(recorder.channel());
    let list = pb::MemberListRequest { linearizable: true };
    let response = cluster.member_list(list).await;
    let only = response.as_ref().map_or(0, |response| response.get_ref().members[0].id);
    recorder.response("Cluster.MemberList", "all", present(response));
    let absent = pb::MemberRemoveRequest { id: 404 };
    let response = cluster.member_remove(absent).await;
    recorder.response("Cluster.MemberRemove", "nonexistent", response);
    let absent = pb::MemberUpdateRequest { id: 404, peer_ur_ls: vec!["http://127.0.0.1:1".into()] };
    let response = cluster.member_update(absent).await;
    recorder.response("Cluster.MemberUpdate", "nonexistent", response);
    let response = cluster.member_promote(pb::MemberPromoteRequest { id: 404 }).await;
    recorder.response("Cluster.MemberPromote", "nonexistent", response);
    let nowhere =
        pb::MemberAddRequest { peer_ur_ls: vec!["nonsense".into()], ..Default::default() };
    let response = cluster.member_add(nowhere).await;
    recorder.response("Cluster.MemberAdd", "at no address", response);
    let response = cluster.member_promote(pb::MemberPromoteRequest { id: only }).await;
    recorder.response("Cluster.MemberPromote", "one that votes", response);
    let response = cluster.member_remove(pb::MemberRemoveRequest { id: only }).await;
    recorder.response("Cluster.MemberRemove", "the only member", response);
    learners(recorder, cluster).await;
}

/// Adds, updates and removes a learner that never starts.
async fn learners(recorder: &mut Recorder, mut cluster: ClusterClient<Channel>) {
    let at = |url: &str| pb::MemberAddRequest {
        peer_ur_ls: vec![url.into()],
        is_learner: true,
        ..Default::default()
    };
    let response = cluster.member_add(at("http://127.0.0.1:1")).await;
    let added = response.as_ref().ok().and_then(|response| response.get_ref().member.clone());
    recorder.response("Cluster.MemberAdd", "a learner", present(response));
    let id = added.map_or(0, |member| member.id);
    let mut partly = at("http://127.0.0.1:9");
    partly.peer_ur_ls.push("http://127.0.0.1:1".into());
    let response = cluster.member_add(partly).await;
    recorder.response("Cluster.MemberAdd", "where another is", response);
    let response = cluster.member_promote(pb::MemberPromoteRequest { id }).await;
    recorder.response("Cluster.MemberPromote", "one that has nothing yet", response);
    let elsewhere = pb::MemberUpdateRequest { id, peer_ur_ls: vec!["http://127.0.0.1:2".into()] };
    let response = cluster.member_update(elsewhere).await;
    recorder.response("Cluster.MemberUpdate", "a learner", present(response));
    let second = cluster.member_add(at("http://127.0.0.1:3")).await;
    let second_id = second
        .as_ref()
        .map_or(0, |response| response.get_ref().member.as_ref().map_or(0, |member| member.id));
    recorder.response("Cluster.MemberAdd", "a second learner", present(second));
    if second_id != 0 {
        let removal = pb::MemberRemoveRequest { id: second_id };
        cluster.member_remove(removal).await.expect("it was added");
    }
    let response = cluster.member_remove(pb::MemberRemoveRequest { id }).await;
    recorder.response("Cluster.MemberRemove", "a learner", present(response));
    let response = cluster.member_remove(pb::MemberRemoveRequest { id }).await;
    recorder.response("Cluster.MemberRemove", "one that was removed", response);
}

async fn maintenance(recorder: &mut Recorder) {
    let mut server = MaintenanceClient::new(recorder.channel());
    let response = server.status(pb::StatusRequest {}).await;
    let leader = response.as_ref().map_or(0, |response| response.get_ref().leader);
    recorder.response("Maintenance.Status", "any", present(response));
    let response = server.alarm(pb::AlarmRequest::default()).await;
    recorder.response("Maintenance.Alarm", "no active alarm", response);
    record_alarms(recorder, &mut server).await;
    let response = server.defragment(pb::DefragmentRequest {}).await;
    recorder.response("Maintenance.Defragment", "any", present(response));
    let response = server.hash(pb::HashRequest {}).await;
    recorder.response("Maintenance.Hash", "any", present(response));
    let response = server.hash_kv(pb::HashKvRequest { revision: 0 }).await;
    recorder.response("Maintenance.HashKV", "now", present(response));
    let response = server.hash_kv(pb::HashKvRequest { revision: 100_000 }).await;
    recorder.response("Maintenance.HashKV", "the future", present(response));
    let response = server.move_leader(pb::MoveLeaderRequest { target_id: 404 }).await;
    recorder.response("Maintenance.MoveLeader", "to an unknown member", response);
    let response = server.move_leader(pb::MoveLeaderRequest { target_id: leader }).await;
    recorder.response("Maintenance.MoveLeader", "to the leader", response);
    let response = server.snapshot(pb::SnapshotRequest {}).await;
    let mut stream = response.expect("a snapshot is served").into_inner();
    let mut messages = Vec::new();
    let mut next = stream.message().await;
    while let Ok(Some(message)) = next {
        // The size of the snapshot decides whether `remaining_bytes` is ever set.
        messages.push(pb::SnapshotResponse { remaining_bytes: 0, ..message });
        next = stream.message().await;
    }
    recorder.response(
        "Maintenance.Snapshot",
        "any",
        present(next.map(|_| Response::new(messages))),
    );
}

/// Raises each alarm, records which requests still work, and clears it.
async fn record_alarms(recorder: &mut Recorder, server: &mut MaintenanceClient<Channel>) {
    use pb::AlarmType::{Corrupt, Nospace};
    use pb::alarm_request::AlarmAction::{Activate, Deactivate};

    let mut kv = KvClient::new(recorder.channel());
    let mut lease = LeaseClient::new(recorder.channel());
    for (kind, cases) in [
        (Nospace, ["raised for space", "while there is no space", "cleared for space"]),
        (Corrupt, ["raised for corruption", "of a corrupt cluster", "cleared for corruption"]),
    ] {
        let [raised, meanwhile, cleared] = cases;
        let request = |action: pb::alarm_request::AlarmAction| pb::AlarmRequest {
            action: action.into(),
            member_id: 42,
            alarm: kind.into(),
        };
        let response = server.alarm(request(Activate)).await;
        recorder.response("Maintenance.Alarm", raised, response.map(alarms));
        let response = server.alarm(pb::AlarmRequest { alarm: 0, ..request(Deactivate) }).await;
        recorder.response("Maintenance.Alarm", "cleared without a kind", response.map(alarms));
        let response = server.alarm(request(Activate)).await;
        recorder.response("Maintenance.Alarm", "raised again", response.map(alarms));
        let key = || b"alarmed".to_vec().into();
        let put = pb::PutRequest { key: key(), ..pb::PutRequest::default() };
        recorder.response("KV.Put", meanwhile, present(kv.put(put).await));
        let delete = pb::DeleteRangeRequest { key: key(), ..pb::DeleteRangeRequest::default() };
        recorder.response("KV.DeleteRange", meanwhile, present(kv.delete_range(delete).await));
        let range = pb::RangeRequest { key: key(), ..pb::RangeRequest::default() };
        recorder.response("KV.Range", meanwhile, present(kv.range(range).await));
        let grant = pb::LeaseGrantRequest { ttl: 60, id: 77 };
        recorder.response("Lease.LeaseGrant", meanwhile, present(lease.lease_grant(grant).await));
        let response = server.alarm(pb::AlarmRequest::default()).await;
        recorder.response("Maintenance.Alarm", "those that are raised", response.map(alarms));
        let response = server.alarm(request(Deactivate)).await;
        recorder.response("Maintenance.Alarm", cleared, response.map(alarms));
    }
}

/// Strips the header from an alarm response.
fn alarms(response: Response<pb::AlarmResponse>) -> Response<Vec<pb::AlarmMember>> {
    response.map(|response| response.alarms)
}
