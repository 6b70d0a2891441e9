//! Management of users and roles, and sign-in.

use althing_keyspace::{
    Access, AccessRequest, AuthChange, Command, Grant, Keyspace, PasswordHash, Principal,
    Rejection, Reply, SignIn,
};

use super::{apply, put};

pub(crate) fn change(keyspace: &mut Keyspace, change: AuthChange) -> Result<(), Rejection> {
    apply(keyspace, Command::Auth(change)).map(|reply| assert!(matches!(reply, Reply::Auth { .. })))
}

pub(crate) fn add_user(name: &str) -> AuthChange {
    AuthChange::UserAdd { name: name.into(), password: Some(PasswordHash::new("hash")) }
}

pub(crate) fn add_role(name: &str) -> AuthChange {
    AuthChange::RoleAdd { name: name.into() }
}

pub(crate) fn grant_role(name: &str, role: &str) -> AuthChange {
    AuthChange::UserGrantRole { name: name.into(), role: role.into() }
}

fn revoke_role(name: &str, role: &str) -> AuthChange {
    AuthChange::UserRevokeRole { name: name.into(), role: role.into() }
}

pub(crate) fn grant(name: &str, key: &str, range_end: &str, access: Access) -> AuthChange {
    let grant = Grant { key: key.into(), range_end: range_end.into(), access };
    AuthChange::RoleGrant { name: name.into(), grant }
}

fn revoke(name: &str, key: &str, range_end: &str) -> AuthChange {
    AuthChange::RoleRevoke { name: name.into(), key: key.into(), range_end: range_end.into() }
}

/// Applies changes that must succeed.
pub(crate) fn change_all(keyspace: &mut Keyspace, changes: impl IntoIterator<Item = AuthChange>) {
    for one in changes {
        change(keyspace, one.clone()).unwrap_or_else(|why| panic!("{one:?}: {why}"));
    }
}

/// Adds the user root and enables authentication. Anonymous commands fail afterwards.
pub(crate) fn enable(keyspace: &mut Keyspace) {
    change_all(keyspace, [add_user("root"), grant_role("root", "root"), AuthChange::Enable]);
}

/// Returns the principal for the user's current password.
pub(crate) fn user(keyspace: &Keyspace, name: &str) -> Principal {
    Principal::user(name, keyspace.auth().user(name).expect("it exists").password_revision())
}

/// Authorizes a command for `principal` and applies it.
pub(crate) fn apply_as(
    keyspace: &mut Keyspace,
    principal: &Principal,
    command: Command,
) -> Result<Reply, Rejection> {
    let authorized = keyspace.authorize(principal, &command)?;
    let mut bytes = Vec::new();
    authorized.encode(&mut bytes);
    keyspace.apply(keyspace.applied().next(), &bytes)
}

#[test]
fn users_and_roles_are_changed_as_in_etcd() {
    let mut keyspace = Keyspace::new();
    let cases = [
        (add_user(""), Err(Rejection::UserEmpty)),
        (add_user("ann"), Ok(())),
        (add_user("ann"), Err(Rejection::UserExists)),
        (grant_role("ann", "reader"), Err(Rejection::RoleNotFound)),
        (grant_role("bob", "reader"), Err(Rejection::UserNotFound)),
        (add_role(""), Err(Rejection::RoleEmpty)),
        (add_role("reader"), Ok(())),
        (add_role("reader"), Err(Rejection::RoleExists)),
        (grant_role("ann", "reader"), Ok(())),
        (revoke_role("ann", "writer"), Err(Rejection::RoleNotGranted)),
        (revoke_role("bob", "reader"), Err(Rejection::UserNotFound)),
        (grant("reader", "a", "", Access::Read), Ok(())),
        (grant("writer", "a", "", Access::Read), Err(Rejection::RoleNotFound)),
        (revoke("reader", "a", "b"), Err(Rejection::PermissionNotGranted)),
        (revoke("writer", "a", ""), Err(Rejection::RoleNotFound)),
        (revoke("reader", "a", ""), Ok(())),
        (AuthChange::UserDelete { name: "bob".into() }, Err(Rejection::UserNotFound)),
        (AuthChange::RoleDelete { name: "writer".into() }, Err(Rejection::RoleNotFound)),
        (AuthChange::RoleDelete { name: "reader".into() }, Ok(())),
    ];
    for (one, expected) in cases {
        let before = keyspace.auth().clone();
        let text = format!("{one:?}");
        assert_eq!(change(&mut keyspace, one), expected, "{text}");
        match expected {
            Ok(()) => assert_eq!(keyspace.auth().revision(), before.revision() + 1, "{text}"),
            Err(_) => assert_eq!(*keyspace.auth(), before, "{text}"),
        }
    }
    let ann = keyspace.auth().user("ann").expect("it was added");
    assert_eq!(ann.roles().len(), 0, "deleting a role revokes it from its users");
    assert_eq!(keyspace.revision(), 1, "auth changes create no key revision");
}

#[test]
fn a_redundant_auth_change_leaves_the_state_unchanged() {
    let mut keyspace = Keyspace::new();
    enable(&mut keyspace);
    let auth = keyspace.auth().clone();
    let hash = keyspace.applied_hash();
    let root = user(&keyspace, "root");
    for one in [AuthChange::Enable, grant_role("root", "root")] {
        apply_as(&mut keyspace, &root, Command::Auth(one)).expect("it is allowed");
    }
    assert_eq!((keyspace.auth().clone(), keyspace.applied_hash()), (auth, hash));
}

#[test]
fn enabling_auth_requires_root_and_then_protects_it() {
    let mut keyspace = Keyspace::new();
    assert_eq!(change(&mut keyspace, AuthChange::Enable), Err(Rejection::RootUserMissing));
    change_all(&mut keyspace, [add_user("root"), add_role("root")]);
    assert_eq!(change(&mut keyspace, AuthChange::Enable), Err(Rejection::RootRoleMissing));
    change_all(&mut keyspace, [grant_role("root", "root"), AuthChange::Enable]);
    let root = user(&keyspace, "root");
    for one in [
        AuthChange::UserDelete { name: "root".into() },
        AuthChange::RoleDelete { name: "root".into() },
        revoke_role("root", "root"),
    ] {
        let refused = apply_as(&mut keyspace, &root, Command::Auth(one));
        assert_eq!(refused, Err(Rejection::InvalidAuthManagement));
    }
    apply_as(&mut keyspace, &root, Command::Auth(AuthChange::Disable)).expect("root may");
    let delete = AuthChange::UserDelete { name: "root".into() };
    assert_eq!(change(&mut keyspace, delete), Ok(()), "authentication is disabled");
}

#[test]
fn users_and_roles_have_a_limit() {
    let mut keyspace = Keyspace::new();
    let long = "x".repeat(1 << 20);
    assert_eq!(change(&mut keyspace, add_user(&long)), Err(Rejection::NoSpace));
    assert_eq!(change(&mut keyspace, add_role(&long)), Err(Rejection::NoSpace));
    let shorter = |at: usize| format!("{at}{}", "x".repeat(1 << 19));
    let refused = (0..64).map(|at| change(&mut keyspace, add_role(&shorter(at))));
    assert_eq!(refused.collect::<Vec<_>>().iter().filter(|it| it.is_ok()).count(), 31);
}

#[test]
fn a_password_change_invalidates_sign_ins_and_tokens() {
    let mut keyspace = Keyspace::new();
    enable(&mut keyspace);
    let since =
        |keyspace: &Keyspace| keyspace.auth().user("root").expect("it exists").password_revision();
    let sign_in = |since| {
        let token_digest = [7; 32];
        let issued_seconds = 1_700_000_000;
        Command::SignIn(SignIn { name: "root".into(), since, token_digest, issued_seconds })
    };
    let checked = since(&keyspace);
    let signed = apply_as(&mut keyspace, &Principal::Server, sign_in(checked));
    assert!(matches!(signed, Ok(Reply::SignIn { .. })), "{signed:?}");
    let root = user(&keyspace, "root");
    let password = PasswordHash::new("another");
    let another = AuthChange::UserPassword { name: "root".into(), password };
    apply_as(&mut keyspace, &root, Command::Auth(another)).expect("root may");
    let late = apply_as(&mut keyspace, &Principal::Server, sign_in(checked));
    assert_eq!(late, Err(Rejection::AuthFailed));
    let refused = keyspace.view(&root).authorize(AccessRequest::ClusterInfo);
    assert_eq!(refused, Err(Rejection::InvalidAuthToken), "the old token is invalid");
    let command = Command::Put(put("a", "1"));
    assert_eq!(apply_as(&mut keyspace, &root, command), Err(Rejection::InvalidAuthToken));
}

#[test]
fn recreating_a_user_invalidates_its_tokens() {
    let mut keyspace = Keyspace::new();
    change_all(&mut keyspace, [add_user("ann")]);
    let before = user(&keyspace, "ann");
    change_all(&mut keyspace, [AuthChange::UserDelete { name: "ann".into() }, add_user("ann")]);
    enable(&mut keyspace);
    assert_eq!(
        keyspace.view(&before).authorize(AccessRequest::ClusterInfo),
        Err(Rejection::InvalidAuthToken)
    );
    assert_eq!(
        keyspace.view(&user(&keyspace, "ann")).authorize(AccessRequest::ClusterInfo),
        Ok(())
    );
}

#[test]
fn a_certificate_stays_valid_after_a_password_change() {
    let mut keyspace = Keyspace::new();
    change_all(&mut keyspace, [AuthChange::UserAdd { name: "ann".into(), password: None }]);
    enable(&mut keyspace);
    let from_certificate = |keyspace: &Keyspace, name: &str| {
        keyspace.view(&Principal::from_certificate(name)).authorize(AccessRequest::ClusterInfo)
    };
    assert_eq!(from_certificate(&keyspace, "ann"), Ok(()));
    assert_eq!(from_certificate(&keyspace, "zoe"), Err(Rejection::PermissionDenied));
    let root = user(&keyspace, "root");
    let password = PasswordHash::new("another");
    let another = AuthChange::UserPassword { name: "ann".into(), password };
    apply_as(&mut keyspace, &root, Command::Auth(another)).expect("root may");
    assert_eq!(from_certificate(&keyspace, "ann"), Ok(()));
}

#[test]
fn a_password_is_never_shown() {
    let mut keyspace = Keyspace::new();
    let secret = AuthChange::UserAdd {
        name: "ann".into(),
        password: Some(PasswordHash::new("an open secret")),
    };
    assert!(!format!("{secret:?}").contains("an open secret"));
    change_all(&mut keyspace, [secret]);
    assert!(!format!("{:?}", keyspace.auth()).contains("an open secret"));
}
