//! Cases for the Auth service, and for permissions in the other services. They run last, because
//! they enable authentication.

use althing_etcd_api::authpb::{Permission, UserAddOptions, permission::Type};
use althing_etcd_api::etcdserverpb as pb;
use pb::auth_client::AuthClient;
use pb::cluster_client::ClusterClient;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::maintenance_client::MaintenanceClient;
use pb::request_op::Request as Op;
use pb::watch_client::WatchClient;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Request;
use tonic::transport::Channel;

use crate::compatibility::fields::present;
use crate::compatibility::{Recorder, in_time};

type Client = AuthClient<Channel>;

/// Builds a request with an auth token. An empty token makes it anonymous.
fn by<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    if !token.is_empty() {
        request.metadata_mut().insert("token", token.parse().expect("ASCII"));
    }
    request
}

fn user(name: &str, password: &str) -> pb::AuthUserAddRequest {
    let name = name.to_owned();
    let password = password.to_owned();
    pb::AuthUserAddRequest { name, password, ..Default::default() }
}

fn granted(user: &str, role: &str) -> pb::AuthUserGrantRoleRequest {
    pb::AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() }
}

fn right(role: &str, kind: Type, key: &str, end: &str) -> pb::AuthRoleGrantPermissionRequest {
    let perm = Permission {
        perm_type: kind.into(),
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
    };
    pb::AuthRoleGrantPermissionRequest { name: role.to_owned(), perm: Some(perm) }
}

pub(crate) async fn record(recorder: &mut Recorder) {
    let mut client = AuthClient::new(recorder.channel());
    users(recorder, &mut client).await;
    roles(recorder, &mut client).await;
    enabling(recorder, &mut client).await;
    let root = sign_in(&mut client, "root", "r").await;
    let ann = sign_in(&mut client, "ann", "another").await;
    tokens(recorder, &root).await;
    management(recorder, &mut client, &root, &ann).await;
    keys(recorder, &ann).await;
    // From here on etcd 3.4 accepts writes that Althing denies, so the revisions diverge.
    recorder.masks_revisions = true;
    nested(recorder, &ann).await;
    leases(recorder, &root, &ann).await;
    watches(recorder, &ann).await;
    servers(recorder, &ann).await;
    revoked(recorder, &mut client, &root, &ann).await;
    let response = client.auth_disable(by(&root, pb::AuthDisableRequest {})).await;
    recorder.response("Auth.AuthDisable", "by root", response);
    let response = client.auth_disable(pb::AuthDisableRequest {}).await;
    recorder.response("Auth.AuthDisable", "again", response);
}

async fn sign_in(client: &mut Client, name: &str, password: &str) -> String {
    let name = name.to_owned();
    let password = password.to_owned();
    let response = client.authenticate(pb::AuthenticateRequest { name, password }).await;
    response.expect("it is the password").into_inner().token
}

async fn users(recorder: &mut Recorder, client: &mut Client) {
    let response = client.user_list(pb::AuthUserListRequest {}).await;
    recorder.response("Auth.UserList", "none", response);
    for (case, name, password) in [
        ("a new one", "ann", "a"),
        ("existing", "ann", "b"),
        ("without a name", "", "b"),
        ("with an empty password", "eve", ""),
    ] {
        recorder.response("Auth.UserAdd", case, client.user_add(user(name, password)).await);
    }
    let options = Some(UserAddOptions { no_password: true });
    let request = pb::AuthUserAddRequest { options, ..user("bob", "") };
    recorder.response("Auth.UserAdd", "without a password", client.user_add(request).await);
    let response = client.user_list(pb::AuthUserListRequest {}).await;
    recorder.response("Auth.UserList", "some", response);
    for (case, name) in [("existing", "ann"), ("nonexistent", "zoe")] {
        let response = client.user_get(pb::AuthUserGetRequest { name: name.to_owned() }).await;
        recorder.response("Auth.UserGet", case, response);
        let name = name.to_owned();
        let password = "another".to_owned();
        let request = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
        recorder.response(
            "Auth.UserChangePassword",
            case,
            client.user_change_password(request).await,
        );
    }
    for (case, name) in [("existing", "eve"), ("nonexistent", "eve")] {
        let response =
            client.user_delete(pb::AuthUserDeleteRequest { name: name.to_owned() }).await;
        recorder.response("Auth.UserDelete", case, response);
    }
}

async fn roles(recorder: &mut Recorder, client: &mut Client) {
    const GRANT: &str = "Auth.RoleGrantPermission";
    const REVOKE: &str = "Auth.RoleRevokePermission";
    for (case, name) in [("a new one", "r"), ("existing", "r"), ("without a name", "")] {
        let response = client.role_add(pb::AuthRoleAddRequest { name: name.to_owned() }).await;
        recorder.response("Auth.RoleAdd", case, response);
    }
    for (case, request) in [
        ("to read a key", right("r", Type::Read, "read", "")),
        ("to write a key", right("r", Type::Write, "write", "")),
        ("to do both in a range", right("r", Type::Readwrite, "both/", "both0")),
        ("the same again", right("r", Type::Readwrite, "both/", "both0")),
        ("more to the same key", right("r", Type::Readwrite, "temporary", "")),
        ("everything from a key on", right("r", Type::Read, "x", "\0")),
        ("to a role that is not there", right("s", Type::Read, "read", "")),
    ] {
        recorder.response(GRANT, case, client.role_grant_permission(request).await);
    }
    for (case, role, key, end) in [
        ("existing", "r", "temporary", ""),
        ("nonexistent", "r", "temporary", ""),
        ("a part of a range", "r", "both/a", ""),
        ("of a role that is not there", "s", "read", ""),
    ] {
        let key = key.to_owned().into();
        let range_end = end.to_owned().into();
        let request = pb::AuthRoleRevokePermissionRequest { role: role.to_owned(), key, range_end };
        recorder.response(REVOKE, case, client.role_revoke_permission(request).await);
    }
    for (case, role) in [("one with rights", "r"), ("nonexistent", "s")] {
        let response = client.role_get(pb::AuthRoleGetRequest { role: role.to_owned() }).await;
        recorder.response("Auth.RoleGet", case, response);
    }
    for (case, user, role) in [
        ("a role that is there", "ann", "r"),
        ("the same again", "ann", "r"),
        ("a role that is not there", "ann", "s"),
        ("to a user that is not there", "zoe", "r"),
    ] {
        let response = client.user_grant_role(granted(user, role)).await;
        recorder.response("Auth.UserGrantRole", case, response);
    }
    let response = client.role_list(pb::AuthRoleListRequest {}).await;
    recorder.response("Auth.RoleList", "some", response);
    client.role_add(pb::AuthRoleAddRequest { name: "gone".into() }).await.expect("it is new");
    client.user_grant_role(granted("ann", "gone")).await.expect("both are there");
    for (case, role) in [("one that a user has", "gone"), ("nonexistent", "gone")] {
        let response =
            client.role_delete(pb::AuthRoleDeleteRequest { role: role.to_owned() }).await;
        recorder.response("Auth.RoleDelete", case, response);
    }
    let response = client.user_get(pb::AuthUserGetRequest { name: "ann".into() }).await;
    recorder.response("Auth.UserGet", "whose role is gone", response);
    for (case, name, role) in
        [("a role that it does not have", "ann", "s"), ("of a user that is not there", "zoe", "r")]
    {
        let name = name.to_owned();
        let role = role.to_owned();
        let response = client.user_revoke_role(pb::AuthUserRevokeRoleRequest { name, role }).await;
        recorder.response("Auth.UserRevokeRole", case, response);
    }
}

async fn enabling(recorder: &mut Recorder, client: &mut Client) {
    const CALL: &str = "Auth.AuthEnable";
    const AUTHENTICATE: &str = "Auth.Authenticate";
    let mut kv = KvClient::new(recorder.channel());
    for key in ["read", "write", "both/1", "other", "read\0", "y"] {
        let request = pb::PutRequest { key: key.into(), value: "1".into(), ..Default::default() };
        kv.put(request).await.expect("no permission is needed");
    }
    let sign_in = |name: &str, password: &str| pb::AuthenticateRequest {
        name: name.to_owned(),
        password: password.to_owned(),
    };
    let response = client.authenticate(sign_in("ann", "another")).await;
    recorder.response(AUTHENTICATE, "with authentication disabled", response);
    let response = client.auth_enable(pb::AuthEnableRequest {}).await;
    recorder.response(CALL, "without a root", response);
    client.user_add(user("root", "r")).await.expect("it is new");
    let response = client.auth_enable(pb::AuthEnableRequest {}).await;
    recorder.response(CALL, "with a root that has no role", response);
    let response = client.user_grant_role(granted("root", "root")).await;
    recorder.response("Auth.UserGrantRole", "root to root", response);
    recorder.response(CALL, "with root", client.auth_enable(pb::AuthEnableRequest {}).await);
    let response = client.auth_enable(pb::AuthEnableRequest {}).await;
    recorder.response(CALL, "again, anonymous", response);
    for (case, name, password) in [
        ("a wrong password", "ann", "wrong"),
        ("a user that is not there", "zoe", "a"),
        ("a user without a password", "bob", ""),
        ("an empty name", "", ""),
    ] {
        let response = client.authenticate(sign_in(name, password)).await;
        recorder.response(AUTHENTICATE, case, response);
    }
    let response = client.authenticate(sign_in("ann", "another")).await;
    let response = response.map(|response| {
        response.map(|message| {
            assert!(!message.token.is_empty());
            pb::AuthenticateResponse { token: "some".to_owned(), ..message }
        })
    });
    recorder.response(AUTHENTICATE, "the password", response);
}

async fn tokens(recorder: &mut Recorder, root: &str) {
    const CALL: &str = "KV.Range";
    let mut kv = KvClient::new(recorder.channel());
    let range = || pb::RangeRequest { key: "read".into(), ..Default::default() };
    recorder.response(CALL, "anonymous", kv.range(range()).await);
    recorder.response(CALL, "by root", kv.range(by(root, range())).await);
    recorder.response(CALL, "with an invalid token", kv.range(by("nonsense.1", range())).await);
    let mut request = Request::new(range());
    request.metadata_mut().insert("authorization", root.parse().expect("ASCII"));
    recorder.response(CALL, "with the token where the gateway has it", kv.range(request).await);
    let put = || pb::PutRequest { key: "read".into(), value: "1".into(), ..Default::default() };
    recorder.response("KV.Put", "anonymous", kv.put(put()).await);
    recorder.response("KV.Put", "with an invalid token", kv.put(by("nonsense.1", put())).await);
}

async fn management(recorder: &mut Recorder, client: &mut Client, root: &str, ann: &str) {
    let name = || "root".to_owned();
    let response = client.user_delete(by(root, pb::AuthUserDeleteRequest { name: name() })).await;
    recorder.response("Auth.UserDelete", "root", response);
    let request = pb::AuthUserRevokeRoleRequest { name: name(), role: name() };
    let response = client.user_revoke_role(by(root, request)).await;
    recorder.response("Auth.UserRevokeRole", "root from root", response);
    let response = client.role_delete(by(root, pb::AuthRoleDeleteRequest { role: name() })).await;
    recorder.response("Auth.RoleDelete", "root", response);
    for (case, token) in [("anonymous", ""), ("non-root user", ann)] {
        let response = client.user_add(by(token, user("eve", "e"))).await;
        recorder.response("Auth.UserAdd", case, response);
        let response = client.user_grant_role(by(token, granted("ann", "root"))).await;
        recorder.response("Auth.UserGrantRole", case, response);
        let response = client.user_list(by(token, pb::AuthUserListRequest {})).await;
        recorder.response("Auth.UserList", case, response);
        let response = client.role_list(by(token, pb::AuthRoleListRequest {})).await;
        recorder.response("Auth.RoleList", case, response);
        let request = right("r", Type::Read, "more", "");
        let response = client.role_grant_permission(by(token, request)).await;
        recorder.response("Auth.RoleGrantPermission", case, response);
        let name = "ann".to_owned();
        let password = "a".to_owned();
        let request = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
        let response = client.user_change_password(by(token, request)).await;
        recorder.response("Auth.UserChangePassword", case, response);
        let response = client.auth_disable(by(token, pb::AuthDisableRequest {})).await;
        recorder.response("Auth.AuthDisable", case, response);
    }
    for (case, name) in [("oneself", "ann"), ("another user", "root")] {
        let request = pb::AuthUserGetRequest { name: name.to_owned() };
        recorder.response("Auth.UserGet", case, client.user_get(by(ann, request)).await);
    }
    for (case, role) in [("own role", "r"), ("another user's role", "root")] {
        let request = pb::AuthRoleGetRequest { role: role.to_owned() };
        recorder.response("Auth.RoleGet", case, client.role_get(by(ann, request)).await);
    }
}

async fn keys(recorder: &mut Recorder, ann: &str) {
    let mut kv = KvClient::new(recorder.channel());
    for (case, key, end) in [
        ("a readable key", "read", ""),
        ("an unreadable key", "other", ""),
        ("a range that may be read", "both/", "both0"),
        ("more than may be read", "both/", "both1"),
        ("from a key on that may be read", "y", "\0"),
        ("from a key on that may not be read", "read", "\0"),
    ] {
        let key = key.to_owned().into();
        let range_end = end.to_owned().into();
        let request = pb::RangeRequest { key, range_end, ..Default::default() };
        recorder.response("KV.Range", case, kv.range(by(ann, request)).await);
    }
    for (case, key, prev_kv) in [
        ("a writable key", "write", false),
        ("an unwritable key", "read", false),
        ("a write-only key, with prev_kv", "write", true),
        ("a read-write key, with prev_kv", "both/1", true),
    ] {
        let key = key.to_owned().into();
        let request = pb::PutRequest { key, prev_kv, value: "2".into(), ..Default::default() };
        recorder.response("KV.Put", case, kv.put(by(ann, request)).await);
    }
    for (case, key, end, prev_kv) in [
        ("an unwritable key", "read", "", false),
        ("more than may be deleted", "both/", "both1", false),
        ("a write-only key, with prev_kv", "write", "", true),
        ("a writable key", "write", "", false),
    ] {
        let key = key.to_owned().into();
        let range_end = end.to_owned().into();
        let request = pb::DeleteRangeRequest { key, range_end, prev_kv };
        recorder.response("KV.DeleteRange", case, kv.delete_range(by(ann, request)).await);
    }
    let compact = pb::CompactionRequest { revision: 404_404, physical: false };
    recorder.response("KV.Compact", "non-root user", kv.compact(by(ann, compact)).await);
    recorder.response("KV.Compact", "anonymous", kv.compact(compact).await);
}

async fn nested(recorder: &mut Recorder, ann: &str) {
    const CALL: &str = "KV.Txn";
    let mut kv = KvClient::new(recorder.channel());
    let read = |key: &str| {
        Op::RequestRange(pb::RangeRequest { key: key.to_owned().into(), ..Default::default() })
    };
    let write = |key: &str, prev_kv| {
        Op::RequestPut(pb::PutRequest { key: key.to_owned().into(), prev_kv, ..Default::default() })
    };
    let txn = |request: Op| pb::TxnRequest {
        success: vec![pb::RequestOp { request: Some(request) }],
        ..Default::default()
    };
    let compared = |key: &str| pb::TxnRequest {
        compare: vec![pb::Compare { key: key.to_owned().into(), ..Default::default() }],
        ..Default::default()
    };
    let otherwise = |request: Op| pb::TxnRequest {
        failure: vec![pb::RequestOp { request: Some(request) }],
        ..Default::default()
    };
    for (case, request) in [
        ("get of a readable key", txn(read("read"))),
        ("get of an unreadable key", txn(read("other"))),
        ("put of an unwritable key", txn(write("other", false))),
        ("put of an unwritable key in the failure branch", otherwise(write("other", false))),
        ("comparison of an unreadable key", compared("other")),
        ("put of an unreadable key with prev_kv", txn(write("write", true))),
        ("nested get of an unreadable key", { txn(Op::RequestTxn(txn(read("other")))) }),
        ("nested put of an unwritable key", { txn(Op::RequestTxn(txn(write("other", false)))) }),
    ] {
        recorder.response(CALL, case, kv.txn(by(ann, request)).await);
    }
}

async fn leases(recorder: &mut Recorder, root: &str, ann: &str) {
    let mut client = LeaseClient::new(recorder.channel());
    let grant = |id| pb::LeaseGrantRequest { ttl: 1000, id };
    recorder.response("Lease.LeaseGrant", "anonymous", client.lease_grant(grant(202)).await);
    recorder.response(
        "Lease.LeaseGrant",
        "non-root user",
        client.lease_grant(by(ann, grant(201))).await,
    );
    let mut kv = KvClient::new(recorder.channel());
    let put = |key: &str, lease| {
        let key = key.to_owned().into();
        pb::PutRequest { key, lease, value: "1".into(), ..Default::default() }
    };
    let response = kv.put(by(ann, put("write", 201))).await;
    recorder.response("KV.Put", "to one's own lease", response);
    kv.put(by(root, put("other", 201))).await.expect("root has permission");
    let response = kv.put(by(ann, put("write", 201))).await;
    recorder.response("KV.Put", "to a lease with keys that may not be written", response);
    let op = pb::RequestOp { request: Some(Op::RequestPut(put("write", 201))) };
    let txn = pb::TxnRequest { success: vec![op], ..Default::default() };
    let response = kv.txn(by(ann, txn)).await;
    recorder.response("KV.Txn", "put to a lease with unwritable keys", response);
    let time = |id, keys| pb::LeaseTimeToLiveRequest { id, keys };
    let response = client.lease_time_to_live(by(ann, time(201, true))).await;
    let response = present(response);
    recorder.response("Lease.LeaseTimeToLive", "with unreadable keys", response);
    let response = client.lease_time_to_live(time(201, false)).await;
    let response = present(response);
    recorder.response("Lease.LeaseTimeToLive", "anonymous", response);
    let response = client.lease_leases(by(ann, pb::LeaseLeasesRequest {})).await;
    let response = present(response);
    recorder.response("Lease.LeaseLeases", "non-root user", response);
    let response = client.lease_leases(pb::LeaseLeasesRequest {}).await;
    let response = present(response);
    recorder.response("Lease.LeaseLeases", "anonymous", response);
    let revoke = || pb::LeaseRevokeRequest { id: 201 };
    let response = client.lease_revoke(revoke()).await;
    recorder.response("Lease.LeaseRevoke", "anonymous", response);
    let response = client.lease_revoke(by(ann, revoke())).await;
    recorder.response("Lease.LeaseRevoke", "with keys that may not be written", response);
    let response = client.lease_revoke(by(root, revoke())).await;
    recorder.response("Lease.LeaseRevoke", "by root", response);
}

async fn watches(recorder: &mut Recorder, ann: &str) {
    const CALL: &str = "Watch.Watch";
    for (case, token, key, end) in [
        ("a readable key", ann, "read", ""),
        ("an unreadable key", ann, "other", ""),
        ("open range with only its first key readable", ann, "read", "\0"),
        ("more than may be read", ann, "both/", "both1"),
        ("anonymous", "", "read", ""),
        ("with an invalid token", "nonsense.1", "read", ""),
    ] {
        let mut client = WatchClient::new(recorder.channel());
        let (requests, stream) = tokio::sync::mpsc::channel(1);
        let create = pb::WatchCreateRequest {
            key: key.to_owned().into(),
            range_end: end.to_owned().into(),
            ..Default::default()
        };
        let union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        let request = pb::WatchRequest { request_union: union };
        requests.send(request).await.expect("the channel has capacity");
        let response = client.watch(by(token, ReceiverStream::new(stream))).await;
        let response = match response {
            Ok(response) => in_time(response.into_inner().message()).await,
            Err(status) => Err(status),
        };
        recorder.message(CALL, case, response);
    }
}

async fn servers(recorder: &mut Recorder, ann: &str) {
    for (case, token) in [("anonymous", ""), ("non-root user", ann)] {
        let mut cluster = ClusterClient::new(recorder.channel());
        let list = pb::MemberListRequest { linearizable: true };
        let response = cluster.member_list(by(token, list)).await;
        let response = present(response);
        recorder.response("Cluster.MemberList", case, response);
        let mut server = MaintenanceClient::new(recorder.channel());
        let response = server.status(by(token, pb::StatusRequest {})).await;
        let response = present(response);
        recorder.response("Maintenance.Status", case, response);
        let response = server.alarm(by(token, pb::AlarmRequest::default())).await;
        let response = present(response);
        recorder.response("Maintenance.Alarm", case, response);
        let response = server.defragment(by(token, pb::DefragmentRequest {})).await;
        let response = present(response);
        recorder.response("Maintenance.Defragment", case, response);
        let response = server.hash(by(token, pb::HashRequest {})).await;
        let response = present(response);
        recorder.response("Maintenance.Hash", case, response);
        let response = server.hash_kv(by(token, pb::HashKvRequest { revision: 0 })).await;
        let response = present(response);
        recorder.response("Maintenance.HashKV", case, response);
    }
}

async fn revoked(recorder: &mut Recorder, client: &mut Client, root: &str, ann: &str) {
    const CALL: &str = "KV.Range";
    let mut kv = KvClient::new(recorder.channel());
    let range = || pb::RangeRequest { key: "read".into(), ..Default::default() };
    let role = "r".to_owned();
    let key = "read".into();
    let request = pb::AuthRoleRevokePermissionRequest { role, key, range_end: "".into() };
    client.role_revoke_permission(by(root, request)).await.expect("it exists");
    recorder.response(CALL, "after the permission was revoked", kv.range(by(ann, range())).await);
    let name = "ann".to_owned();
    let password = "third".to_owned();
    let request = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
    client.user_change_password(by(root, request)).await.expect("it exists");
    recorder.response(CALL, "after the password was changed", kv.range(by(ann, range())).await);
}
