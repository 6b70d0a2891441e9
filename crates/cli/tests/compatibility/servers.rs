//! Cases for the Cluster and Maintenance services. Most values are specific to a server, so only
//! the presence of fields is compared.

use althing_etcd_api::etcdserverpb as pb;
use pb::cluster_client::ClusterClient;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::maintenance_client::MaintenanceClient;
use tonic::Response;
use tonic::transport::Channel;

use crate::Notes;
use crate::fields::present;

pub(crate) async fn note(notes: &mut Notes) {
    members(notes).await;
    maintenance(notes).await;
}

pub(crate) async fn note_empty_store(notes: &mut Notes) {
    let answer =
        MaintenanceClient::new(notes.channel()).hash_kv(pb::HashKvRequest::default()).await;
    let answer = answer.map(|answer| answer.map(|hash| hash.compact_revision));
    notes.answer("Maintenance.HashKV", "before the first compaction", answer);
}

async fn members(notes: &mut Notes) {
    let mut cluster = ClusterClient::new(notes.channel());
    let list = pb::MemberListRequest { linearizable: true };
    let answer = cluster.member_list(list).await;
    let only = answer.as_ref().map_or(0, |answer| answer.get_ref().members[0].id);
    notes.answer("Cluster.MemberList", "all", present(answer));
    let absent = pb::MemberRemoveRequest { id: 404 };
    let answer = cluster.member_remove(absent).await;
    notes.answer("Cluster.MemberRemove", "nonexistent", answer);
    let absent = pb::MemberUpdateRequest { id: 404, peer_ur_ls: vec!["http://127.0.0.1:1".into()] };
    let answer = cluster.member_update(absent).await;
    notes.answer("Cluster.MemberUpdate", "nonexistent", answer);
    // MemberPromote of an unknown member is not compared, because etcd 3.4 sometimes never
    // responds.
    let nowhere =
        pb::MemberAddRequest { peer_ur_ls: vec!["nonsense".into()], ..Default::default() };
    let answer = cluster.member_add(nowhere).await;
    notes.answer("Cluster.MemberAdd", "at no address", answer);
    let answer = cluster.member_promote(pb::MemberPromoteRequest { id: only }).await;
    notes.answer("Cluster.MemberPromote", "one that votes", answer);
    let answer = cluster.member_remove(pb::MemberRemoveRequest { id: only }).await;
    notes.answer("Cluster.MemberRemove", "the only member", answer);
    learners(notes, cluster).await;
}

/// Adds, updates and removes a learner that never starts.
async fn learners(notes: &mut Notes, mut cluster: ClusterClient<Channel>) {
    let at = |url: &str| pb::MemberAddRequest {
        peer_ur_ls: vec![url.into()],
        is_learner: true,
        ..Default::default()
    };
    let answer = cluster.member_add(at("http://127.0.0.1:1")).await;
    let added = answer.as_ref().ok().and_then(|answer| answer.get_ref().member.clone());
    notes.answer("Cluster.MemberAdd", "a learner", present(answer));
    let id = added.map_or(0, |member| member.id);
    let mut partly = at("http://127.0.0.1:9");
    partly.peer_ur_ls.push("http://127.0.0.1:1".into());
    let answer = cluster.member_add(partly).await;
    notes.answer("Cluster.MemberAdd", "where another is", answer);
    let answer = cluster.member_promote(pb::MemberPromoteRequest { id }).await;
    notes.answer("Cluster.MemberPromote", "one that has nothing yet", answer);
    let elsewhere = pb::MemberUpdateRequest { id, peer_ur_ls: vec!["http://127.0.0.1:2".into()] };
    let answer = cluster.member_update(elsewhere).await;
    notes.answer("Cluster.MemberUpdate", "a learner", present(answer));
    let second = cluster.member_add(at("http://127.0.0.1:3")).await;
    let second_id = second
        .as_ref()
        .map_or(0, |answer| answer.get_ref().member.as_ref().map_or(0, |member| member.id));
    notes.answer("Cluster.MemberAdd", "a second learner", present(second));
    if second_id != 0 {
        let removal = pb::MemberRemoveRequest { id: second_id };
        cluster.member_remove(removal).await.expect("it was added");
    }
    let answer = cluster.member_remove(pb::MemberRemoveRequest { id }).await;
    notes.answer("Cluster.MemberRemove", "a learner", present(answer));
    let answer = cluster.member_remove(pb::MemberRemoveRequest { id }).await;
    notes.answer("Cluster.MemberRemove", "one that was removed", answer);
}

async fn maintenance(notes: &mut Notes) {
    let mut server = MaintenanceClient::new(notes.channel());
    let answer = server.status(pb::StatusRequest {}).await;
    let leader = answer.as_ref().map_or(0, |answer| answer.get_ref().leader);
    notes.answer("Maintenance.Status", "any", present(answer));
    let answer = server.alarm(pb::AlarmRequest::default()).await;
    notes.answer("Maintenance.Alarm", "no active alarm", answer);
    note_alarms(notes, &mut server).await;
    let answer = server.defragment(pb::DefragmentRequest {}).await;
    notes.answer("Maintenance.Defragment", "any", present(answer));
    let answer = server.hash(pb::HashRequest {}).await;
    notes.answer("Maintenance.Hash", "any", present(answer));
    let answer = server.hash_kv(pb::HashKvRequest { revision: 0 }).await;
    notes.answer("Maintenance.HashKV", "now", present(answer));
    let answer = server.hash_kv(pb::HashKvRequest { revision: 100_000 }).await;
    notes.answer("Maintenance.HashKV", "the future", present(answer));
    let answer = server.move_leader(pb::MoveLeaderRequest { target_id: 404 }).await;
    notes.answer("Maintenance.MoveLeader", "to an unknown member", answer);
    let answer = server.move_leader(pb::MoveLeaderRequest { target_id: leader }).await;
    notes.answer("Maintenance.MoveLeader", "to the leader", answer);
    let answer = server.snapshot(pb::SnapshotRequest {}).await;
    let mut stream = answer.expect("a snapshot is served").into_inner();
    let (mut messages, mut next) = (Vec::new(), stream.message().await);
    while let Ok(Some(message)) = next {
        // The size of the snapshot decides whether `remaining_bytes` is ever set.
        messages.push(pb::SnapshotResponse { remaining_bytes: 0, ..message });
        next = stream.message().await;
    }
    notes.answer("Maintenance.Snapshot", "any", present(next.map(|_| Response::new(messages))));
}

/// Raises each alarm, records which requests still work, and clears it.
async fn note_alarms(notes: &mut Notes, server: &mut MaintenanceClient<Channel>) {
    use pb::AlarmType::{Corrupt, Nospace};
    use pb::alarm_request::AlarmAction::{Activate, Deactivate};

    let mut kv = KvClient::new(notes.channel());
    let mut lease = LeaseClient::new(notes.channel());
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
        let answer = server.alarm(request(Activate)).await;
        notes.answer("Maintenance.Alarm", raised, answer.map(alarms));
        let answer = server.alarm(pb::AlarmRequest { alarm: 0, ..request(Deactivate) }).await;
        notes.answer("Maintenance.Alarm", "cleared without a kind", answer.map(alarms));
        let answer = server.alarm(request(Activate)).await;
        notes.answer("Maintenance.Alarm", "raised again", answer.map(alarms));
        let key = || b"alarmed".to_vec().into();
        let put = pb::PutRequest { key: key(), ..pb::PutRequest::default() };
        notes.answer("KV.Put", meanwhile, present(kv.put(put).await));
        let delete = pb::DeleteRangeRequest { key: key(), ..pb::DeleteRangeRequest::default() };
        notes.answer("KV.DeleteRange", meanwhile, present(kv.delete_range(delete).await));
        let range = pb::RangeRequest { key: key(), ..pb::RangeRequest::default() };
        notes.answer("KV.Range", meanwhile, present(kv.range(range).await));
        let grant = pb::LeaseGrantRequest { ttl: 60, id: 77 };
        notes.answer("Lease.LeaseGrant", meanwhile, present(lease.lease_grant(grant).await));
        let answer = server.alarm(pb::AlarmRequest::default()).await;
        notes.answer("Maintenance.Alarm", "those that are raised", answer.map(alarms));
        let answer = server.alarm(request(Deactivate)).await;
        notes.answer("Maintenance.Alarm", cleared, answer.map(alarms));
    }
}

/// Strips the header from an alarm response.
fn alarms(answer: Response<pb::AlarmResponse>) -> Response<Vec<pb::AlarmMember>> {
    answer.map(|answer| answer.alarms)
}
