//! The requests of the authorization test, and whether the user ann may make each one.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

/// One request to test.
pub(crate) struct Case {
    /// The service and method, such as `KV.Put`.
    pub(crate) call: &'static str,
    /// The gateway path, if the call has one.
    pub(crate) path: Option<&'static str>,
    /// The description of the request for the generated page.
    pub(crate) description: String,
    /// The position of the operation: standalone, or a branch and depth of a transaction.
    pub(crate) position: String,
    pub(crate) body: Value,
    /// Whether the user ann is permitted to make the request.
    pub(crate) ann: bool,
}

/// Encodes text as Base64, like the gateway's byte fields.
pub(crate) fn bytes(text: &str) -> String {
    STANDARD.encode(text)
}

/// Returns all test cases.
pub(crate) fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for (operation, description, body, ann) in operations() {
        in_every_position(&mut cases, operation, description, &body, ann);
    }
    for (description, key, end, ann) in [
        ("compare a readable key", "read", "", true),
        ("compare a write-only key", "write", "", false),
        ("compare an open range that starts at a readable key", "read", "\0", false),
    ] {
        let compare = json!({ "key": bytes(key), "range_end": bytes(end), "target": "VERSION" });
        let txn = json!({ "compare": [compare] });
        let mut position = |position: String, body: Value| {
            let path = Some("/v3/kv/txn");
            let description = description.to_owned();
            cases.push(Case { call: "KV.Txn", path, description, position, body, ann });
        };
        position("top level".to_owned(), txn.clone());
        for depth in [1, 3] {
            for branch in ["success", "failure"] {
                position(format!("{branch}, {depth} deep"), nested(&txn, depth, branch));
            }
        }
    }
    cases.extend(standalone().into_iter().map(|(call, path, description, body, ann)| Case {
        call,
        path: Some(path).filter(|path| !path.is_empty()),
        description: description.to_owned(),
        position: "alone".to_owned(),
        body,
        ann,
    }));
    cases
}

/// Adds cases for an operation alone and in both branches of nested transactions.
fn in_every_position(
    cases: &mut Vec<Case>,
    Operation { call, path, name }: Operation,
    description: &str,
    body: &Value,
    ann: bool,
) {
    let description = description.to_owned();
    let position = "alone".to_owned();
    let path = Some(path);
    let body = body.clone();
    cases.push(Case {
        call,
        path,
        description: description.clone(),
        position,
        body: body.clone(),
        ann,
    });
    let operation = json!({ name: body });
    for depth in [0, 1, 3] {
        for branch in ["success", "failure"] {
            let txn = match branch {
                "success" => json!({ "success": [operation] }),
                _ => json!({ "failure": [operation] }),
            };
            cases.push(Case {
                call,
                path: Some("/v3/kv/txn"),
                description: description.clone(),
                position: format!("{branch}, {depth} deep"),
                body: nested(&txn, depth, branch),
                ann,
            });
        }
    }
}

fn nested(txn: &Value, depth: usize, branch: &str) -> Value {
    let mut txn = txn.clone();
    for _ in 0..depth {
        txn = match branch {
            "success" => json!({ "success": [{ "request_txn": txn }] }),
            _ => json!({ "failure": [{ "request_txn": txn }] }),
        };
    }
    txn
}

/// A KV operation that can be sent alone or inside a transaction.
struct Operation {
    call: &'static str,
    path: &'static str,
    /// The field name of the operation in a transaction.
    name: &'static str,
}

fn operations() -> Vec<(Operation, &'static str, Value, bool)> {
    const RANGE: Operation =
        Operation { call: "KV.Range", path: "/v3/kv/range", name: "request_range" };
    const PUT: Operation = Operation { call: "KV.Put", path: "/v3/kv/put", name: "request_put" };
    const DELETE: Operation = Operation {
        call: "KV.DeleteRange",
        path: "/v3/kv/deleterange",
        name: "request_delete_range",
    };
    let range = |key: &str, end: &str| json!({ "key": bytes(key), "range_end": bytes(end) });
    let put = |key: &str| json!({ "key": bytes(key), "value": bytes("1") });
    let with = |mut body: Value, name: &str, value: Value| {
        body[name] = value;
        body
    };
    let previous = |body: Value| with(body, "prev_kv", json!(true));
    let tied = |lease: &str| with(put("write"), "lease", json!(lease));
    vec![
        (RANGE, "a readable key", range("read", ""), true),
        (RANGE, "a readable range", range("both/", "both0"), true),
        (RANGE, "a write-only key", range("write", ""), false),
        (RANGE, "a key without any permission", range("other", ""), false),
        (RANGE, "a range that exceeds the permission", range("both/", "both1"), false),
        (RANGE, "an open range that starts at a readable key", range("read", "\0"), false),
        (PUT, "a writable key", put("write"), true),
        (PUT, "a read-only key", put("read"), false),
        (PUT, "a readable and writable key, with `prev_kv`", previous(put("both/1")), true),
        (PUT, "a write-only key, with `prev_kv`", previous(put("write")), false),
        (PUT, "attach to a lease whose keys are writable", tied("1"), true),
        (PUT, "attach to a lease with a non-writable key", tied("2"), false),
        (DELETE, "a writable key", range("write", ""), true),
        (DELETE, "a read-only key", range("read", ""), false),
        (DELETE, "a range that exceeds the permission", range("both/", "both1"), false),
        (DELETE, "an open range that starts at a writable key", range("write", "\0"), false),
        (
            DELETE,
            "a readable and writable key, with `prev_kv`",
            previous(range("both/9", "")),
            true,
        ),
        (DELETE, "a write-only key, with `prev_kv`", previous(range("write", "")), false),
    ]
}

type Standalone = (&'static str, &'static str, &'static str, Value, bool);

fn standalone() -> Vec<Standalone> {
    let watch = |key: &str, end: &str| {
        let key = bytes(key);
        let range_end = bytes(end);
        json!({ "create_request": { "key": key, "range_end": range_end } })
    };
    let mut all = vec![
        ("KV.RangeStream", "", "a readable key", json!({ "key": bytes("read") }), true),
        ("KV.RangeStream", "", "a write-only key", json!({ "key": bytes("write") }), false),
        ("KV.Compact", "/v3/kv/compaction", "", json!({ "revision": "1" }), false),
        ("Watch.Watch", "/v3/watch", "a readable key", watch("read", ""), true),
        ("Watch.Watch", "/v3/watch", "a readable range", watch("both/", "both0"), true),
        ("Watch.Watch", "/v3/watch", "a write-only key", watch("write", ""), false),
        (
            "Watch.Watch",
            "/v3/watch",
            "a range that exceeds the permission",
            watch("both/", "both1"),
            false,
        ),
        (
            "Watch.Watch",
            "/v3/watch",
            "an open range that starts at a readable key",
            { watch("read", "\0") },
            false,
        ),
        ("Watch.Watch", "/v3/watch", "all keys", watch("", "\0"), false),
    ];
    all.extend(leases());
    all.extend(locks_and_elections());
    all.extend(administration());
    all.extend(users());
    all
}

fn leases() -> Vec<Standalone> {
    const TIME: &str = "/v3/lease/timetolive";
    let id = |id: &str| json!({ "ID": id });
    let keys = |id: &str| json!({ "ID": id, "keys": true });
    let grant = json!({ "TTL": "60" });
    const PERMITTED: &str = "a lease whose keys are writable";
    const FORBIDDEN: &str = "a lease with a non-writable key";
    vec![
        ("Lease.LeaseGrant", "/v3/lease/grant", "", grant, true),
        ("Lease.LeaseRevoke", "/v3/lease/revoke", PERMITTED, id("1"), true),
        ("Lease.LeaseRevoke", "/v3/lease/revoke", FORBIDDEN, id("2"), false),
        ("Lease.LeaseKeepAlive", "/v3/lease/keepalive", PERMITTED, id("1"), true),
        ("Lease.LeaseKeepAlive", "/v3/lease/keepalive", FORBIDDEN, id("2"), false),
        ("Lease.LeaseTimeToLive", TIME, "any lease, without its keys", id("2"), true),
        ("Lease.LeaseTimeToLive", TIME, "with its keys, all readable", keys("1"), true),
        ("Lease.LeaseTimeToLive", TIME, "with its keys, one not readable", keys("2"), false),
        ("Lease.LeaseLeases", "/v3/lease/leases", "", json!({}), true),
    ]
}

fn locks_and_elections() -> Vec<Standalone> {
    const PERMITTED: &str = "a name under a readable and writable prefix";
    const FORBIDDEN: &str = "a name without any permission";
    const CAMPAIGN: &str = "/v3/election/campaign";
    const PROCLAIM: &str = "/v3/election/proclaim";
    const OBSERVE: &str = "/v3/election/observe";
    let with_lease = |name: &str| json!({ "name": bytes(name), "lease": "3" });
    let name = |name: &str| json!({ "name": bytes(name) });
    let key = |key: &str| json!({ "key": bytes(key) });
    let leader = |key: &str| json!({ "leader": { "key": bytes(key), "rev": "1", "lease": "3" } });
    vec![
        ("Lock.Lock", "/v3/lock/lock", PERMITTED, with_lease("both/lock"), true),
        ("Lock.Lock", "/v3/lock/lock", FORBIDDEN, with_lease("other"), false),
        ("Lock.Unlock", "/v3/lock/unlock", PERMITTED, key("both/lock/3"), true),
        ("Lock.Unlock", "/v3/lock/unlock", FORBIDDEN, key("other/3"), false),
        ("Election.Campaign", CAMPAIGN, PERMITTED, with_lease("both/election"), true),
        ("Election.Campaign", CAMPAIGN, FORBIDDEN, with_lease("other"), false),
        ("Election.Proclaim", PROCLAIM, PERMITTED, leader("both/election/3"), true),
        ("Election.Proclaim", PROCLAIM, FORBIDDEN, leader("other/3"), false),
        ("Election.Leader", "/v3/election/leader", PERMITTED, name("both/led"), true),
        ("Election.Leader", "/v3/election/leader", FORBIDDEN, name("other"), false),
        ("Election.Observe", OBSERVE, PERMITTED, name("both/led"), true),
        ("Election.Observe", OBSERVE, FORBIDDEN, name("others"), false),
        ("Election.Resign", "/v3/election/resign", PERMITTED, leader("both/election/3"), true),
        ("Election.Resign", "/v3/election/resign", FORBIDDEN, leader("other/3"), false),
    ]
}

fn administration() -> Vec<Standalone> {
    const MOVE: &str = "/v3/maintenance/transfer-leadership";
    let none = json!({});
    let id = json!({ "ID": "404" });
    let address = json!({ "peerURLs": ["nonsense"] });
    let alarm = |action: &str| json!({ "action": action });
    vec![
        ("Cluster.MemberAdd", "/v3/cluster/member/add", "", address, false),
        ("Cluster.MemberRemove", "/v3/cluster/member/remove", "", id.clone(), false),
        ("Cluster.MemberUpdate", "/v3/cluster/member/update", "", id.clone(), false),
        ("Cluster.MemberPromote", "/v3/cluster/member/promote", "", id, false),
        ("Cluster.MemberList", "/v3/cluster/member/list", "", none.clone(), true),
        ("Maintenance.Status", "/v3/maintenance/status", "", none.clone(), true),
        ("Maintenance.Alarm", "/v3/maintenance/alarm", "list", none.clone(), true),
        ("Maintenance.Alarm", "/v3/maintenance/alarm", "raise", alarm("ACTIVATE"), false),
        ("Maintenance.Alarm", "/v3/maintenance/alarm", "clear", alarm("DEACTIVATE"), false),
        ("Maintenance.Defragment", "/v3/maintenance/defragment", "", none.clone(), false),
        ("Maintenance.Hash", "/v3/maintenance/hash", "", none.clone(), false),
        ("Maintenance.HashKV", "/v3/maintenance/hashkv", "", none.clone(), false),
        ("Maintenance.Snapshot", "", "", none.clone(), false),
        ("Maintenance.MoveLeader", MOVE, "", json!({ "targetID": "404" }), false),
        ("Maintenance.Downgrade", "", "", none, false),
    ]
}

fn users() -> Vec<Standalone> {
    let none = json!({});
    let name = |name: &str| json!({ "name": name });
    let role = |role: &str| json!({ "role": role });
    let secret = |name: &str, password: &str| json!({ "name": name, "password": password });
    let granted = json!({ "user": "absent", "role": "r" });
    let revoked = json!({ "name": "absent", "role": "r" });
    let right = json!({ "name": "absent", "perm": { "key": bytes("x") } });
    let no_right = json!({ "role": "absent", "key": bytes("x") });
    const CHANGE: &str = "/v3/auth/user/changepw";
    vec![
        ("Auth.Authenticate", "/v3/auth/authenticate", "", secret("ann", "wrong"), true),
        ("Auth.AuthEnable", "/v3/auth/enable", "", none.clone(), false),
        ("Auth.AuthDisable", "/v3/auth/disable", "", none.clone(), false),
        ("Auth.AuthStatus", "/v3/auth/status", "", none.clone(), true),
        ("Auth.UserAdd", "/v3/auth/user/add", "", secret("new", "n"), false),
        ("Auth.UserGet", "/v3/auth/user/get", "the user's own account", name("ann"), true),
        ("Auth.UserGet", "/v3/auth/user/get", "another user", name("root"), false),
        ("Auth.UserList", "/v3/auth/user/list", "", none.clone(), false),
        ("Auth.UserDelete", "/v3/auth/user/delete", "", name("absent"), false),
        ("Auth.UserChangePassword", CHANGE, "another user", secret("absent", "n"), false),
        ("Auth.UserGrantRole", "/v3/auth/user/grant", "", granted, false),
        ("Auth.UserRevokeRole", "/v3/auth/user/revoke", "", revoked, false),
        ("Auth.RoleAdd", "/v3/auth/role/add", "", name("r"), false),
        ("Auth.RoleGet", "/v3/auth/role/get", "a role that the user has", role("r"), true),
        ("Auth.RoleGet", "/v3/auth/role/get", "a role that the user lacks", role("root"), false),
        ("Auth.RoleList", "/v3/auth/role/list", "", none, false),
        ("Auth.RoleDelete", "/v3/auth/role/delete", "", role("absent"), false),
        ("Auth.RoleGrantPermission", "/v3/auth/role/grant", "", right, false),
        ("Auth.RoleRevokePermission", "/v3/auth/role/revoke", "", no_right, false),
    ]
}
