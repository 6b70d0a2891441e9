//! Tests of the quota and the NOSPACE alarm.

use althing_etcd_api::etcdserverpb as pb;
use pb::alarm_request::AlarmAction;
use pb::maintenance_client::MaintenanceClient;

use crate::{Server, get, wait_until};

#[tokio::test]
async fn the_first_rejected_write_raises_nospace_until_it_fits() {
    let server = Server::start_with(|settings| settings.quota_bytes = 100_000).await;
    let alarm = async |request: pb::AlarmRequest| {
        let response = MaintenanceClient::new(server.channel().await).alarm(request).await;
        response.expect("a response").into_inner().alarms
    };
    let list = async || alarm(pb::AlarmRequest::default()).await;
    let put =
        pb::PutRequest { key: "k".into(), value: vec![0; 60_000].into(), ..Default::default() };
    let mut kv = server.kv().await;
    kv.put(put.clone()).await.expect("the first value fits");
    assert_eq!(list().await, []);
    kv.put(put.clone()).await.expect_err("the second value does not fit");
    assert!(get(&server.address(), "/health").await.contains("ALARM NOSPACE"));

    let raised = list().await;
    let disarm = pb::AlarmRequest {
        action: AlarmAction::Deactivate.into(),
        member_id: raised[0].member_id,
        alarm: pb::AlarmType::Nospace.into(),
    };
    assert_eq!(alarm(disarm).await, raised);
    assert_eq!(list().await, []);

    kv.put(put.clone()).await.expect_err("the value still does not fit");
    let revision = server.put("k", "small").await;
    assert_eq!(list().await, raised);
    server.compact(revision).await;
    wait_until("the alarm clears", async || list().await.is_empty()).await;
    kv.put(put).await.expect("the value fits again");
}
