//! Cases for the Lock and Election services.

use althing_etcd_api::v3electionpb as election;
use althing_etcd_api::{etcdserverpb as pb, v3lockpb as lock};
use election::election_client::ElectionClient;
use lock::lock_client::LockClient;
use pb::lease_client::LeaseClient;

use crate::compatibility::Recorder;

pub(crate) async fn record(recorder: &mut Recorder) {
    for id in [101, 102] {
        let request = pb::LeaseGrantRequest { ttl: 1000, id };
        let granted = LeaseClient::new(recorder.channel()).lease_grant(request).await;
        granted.expect("the lock is free");
    }
    locks(recorder).await;
    elections(recorder).await;
}

async fn locks(recorder: &mut Recorder) {
    let mut client = LockClient::new(recorder.channel());
    let request = |lease| lock::LockRequest { name: "l".into(), lease };
    recorder.response("Lock.Lock", "a free lock", client.lock(request(101)).await);
    recorder.response("Lock.Lock", "with an unknown lease", client.lock(request(404)).await);
    let unlock = lock::UnlockRequest { key: "l/65".into() };
    recorder.response("Lock.Unlock", "one that is held", client.unlock(unlock.clone()).await);
    recorder.response("Lock.Unlock", "one that is not", client.unlock(unlock).await);
    recorder.response("Lock.Lock", "the next holder", client.lock(request(102)).await);
}

async fn elections(recorder: &mut Recorder) {
    let mut client = ElectionClient::new(recorder.channel());
    let who = election::LeaderRequest { name: "e".into() };
    recorder.response("Election.Leader", "without a leader", client.leader(who.clone()).await);
    let request = election::CampaignRequest { name: "e".into(), lease: 101, value: "one".into() };
    let won = client.campaign(request).await;
    let leader = won.as_ref().ok().and_then(|won| won.get_ref().leader.clone());
    recorder.response("Election.Campaign", "no other candidate", won);
    recorder.response("Election.Leader", "with a leader", client.leader(who.clone()).await);
    let proclaim = election::ProclaimRequest { leader: leader.clone(), value: "two".into() };
    recorder.response("Election.Proclaim", "the leader", client.proclaim(proclaim.clone()).await);
    let observed = client.observe(who.clone()).await.expect("it is served");
    let mut observed = observed.into_inner();
    recorder.message("Election.Observe", "the present leader", observed.message().await);
    let resign = election::ResignRequest { leader };
    recorder.response("Election.Resign", "the leader", client.resign(resign.clone()).await);
    recorder.response("Election.Leader", "after the resignation", client.leader(who).await);
    recorder.response("Election.Resign", "by a non-leader", client.resign(resign).await);
    recorder.response("Election.Proclaim", "by a non-leader", client.proclaim(proclaim).await);
    let keyless = election::ProclaimRequest { leader: None, value: "two".into() };
    recorder.response("Election.Proclaim", "without a leader key", client.proclaim(keyless).await);
    let keyless = election::ResignRequest { leader: None };
    recorder.response("Election.Resign", "without a leader key", client.resign(keyless).await);
}
