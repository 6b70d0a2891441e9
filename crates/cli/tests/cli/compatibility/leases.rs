//! Cases for the Lease service. Lease IDs are explicit, so that both systems use the same ones.

use std::collections::BTreeSet;

use althing_etcd_api::etcdserverpb as pb;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::compatibility::Recorder;

pub(crate) async fn record(recorder: &mut Recorder) {
    let mut client = LeaseClient::new(recorder.channel());
    let mut grant = async |ttl, id| client.lease_grant(pb::LeaseGrantRequest { ttl, id }).await;
    const GRANT: &str = "Lease.LeaseGrant";
    recorder.response(GRANT, "a number given", grant(1000, 77).await);
    recorder.response(GRANT, "a number that is taken", grant(1000, 77).await);
    recorder.response(GRANT, "less than it takes to elect a leader", grant(1, 78).await);
    recorder.response(GRANT, "no time at all", grant(0, 79).await);
    recorder.response(GRANT, "less than no time", grant(-5, 80).await);
    recorder.response(GRANT, "too long", grant(9_000_000_001, 81).await);
    recorder.response(GRANT, "the longest", grant(9_000_000_000, 82).await);
    recorder.response(GRANT, "a number below zero", grant(1000, -3).await);

    let mut kv = KvClient::new(recorder.channel());
    for key in ["leased/b", "leased/a"] {
        let request = pb::PutRequest { key: key.into(), lease: 77, ..Default::default() };
        recorder.response("KV.Put", "a key tied to a lease", kv.put(request).await);
    }
    for id in [78, 79, 80, 82, -3] {
        let response = client.lease_revoke(pb::LeaseRevokeRequest { id }).await;
        recorder.response("Lease.LeaseRevoke", "one without keys", response);
    }
    times(recorder, &mut client).await;
    let response = client.lease_leases(pb::LeaseLeasesRequest {}).await;
    recorder.response("Lease.LeaseLeases", "one", response);
    let response = client.lease_revoke(pb::LeaseRevokeRequest { id: 77 }).await;
    recorder.response("Lease.LeaseRevoke", "one with keys", response);
    let response = client.lease_revoke(pb::LeaseRevokeRequest { id: 77 }).await;
    recorder.response("Lease.LeaseRevoke", "nonexistent", response);
    let response = client.lease_leases(pb::LeaseLeasesRequest {}).await;
    recorder.response("Lease.LeaseLeases", "none", response);
    let gone = pb::RangeRequest { key: "leased/a".into(), ..Default::default() };
    recorder.response("KV.Range", "a key whose lease has ended", kv.range(gone).await);
}

async fn times(recorder: &mut Recorder, client: &mut LeaseClient<tonic::transport::Channel>) {
    const CALL: &str = "Lease.LeaseTimeToLive";
    for (case, id, keys) in [("with its keys", 77, true), ("nonexistent", 404, true)] {
        let response = client.lease_time_to_live(pb::LeaseTimeToLiveRequest { id, keys }).await;
        // The remaining TTL depends on timing, so round it up.
        let response = response.map(|response| {
            response.map(|message| pb::LeaseTimeToLiveResponse {
                ttl: if message.ttl > 900 { 1000 } else { message.ttl },
                // etcd returns the keys in no fixed order.
                keys: message.keys.into_iter().collect::<BTreeSet<_>>().into_iter().collect(),
                ..message
            })
        });
        recorder.response(CALL, case, response);
    }
    const KEEP: &str = "Lease.LeaseKeepAlive";
    for (case, id) in [("one", 77), ("nonexistent", 404)] {
        let (requests, stream) = mpsc::channel(1);
        requests.send(pb::LeaseKeepAliveRequest { id }).await.expect("the channel has capacity");
        drop(requests);
        let responses = client.lease_keep_alive(ReceiverStream::new(stream)).await;
        let mut responses = responses.expect("it is served").into_inner();
        let response = responses.message().await;
        recorder.message(KEEP, case, response);
        recorder.message(KEEP, "after the last request", responses.message().await);
    }
}
