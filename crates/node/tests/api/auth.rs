//! Tests of tokens, their expiry, and the effect of permission changes on open streams.

use std::io::Write as _;
use std::time::Duration;

use althing_etcd_api::authpb::Permission;
use althing_etcd_api::etcdserverpb as pb;
use althing_node::client::{JwtKey, TokenSettings};
use pb::auth_client::AuthClient;
use pb::lease_client::LeaseClient;
use pb::watch_client::WatchClient;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::{Server, within_timeout};

fn with_token<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", token.parse().expect("ASCII"));
    request
}

fn password(name: &str, password: &str) -> pb::AuthUserChangePasswordRequest {
    let name = name.to_owned();
    let password = password.to_owned();
    pb::AuthUserChangePasswordRequest { name, password, ..Default::default() }
}

impl Server {
    async fn auth(&self) -> AuthClient<Channel> {
        AuthClient::new(self.channel().await)
    }

    /// Enables authentication with the users root and ann. ann may read `a`. Each password equals
    /// the user name.
    async fn enable_auth(&self) {
        let mut auth = self.auth().await;
        for name in ["root", "ann"] {
            let password = name.to_owned();
            let name = name.to_owned();
            let user = pb::AuthUserAddRequest { name, password, ..Default::default() };
            auth.user_add(user).await.expect("it is new");
        }
        auth.role_add(pb::AuthRoleAddRequest { name: "r".into() }).await.expect("it is new");
        let perm = Some(Permission { key: "a".into(), ..Default::default() });
        let right = pb::AuthRoleGrantPermissionRequest { name: "r".into(), perm };
        auth.role_grant_permission(right).await.expect("the role is there");
        for (user, role) in [("root", "root"), ("ann", "r")] {
            let user = user.to_owned();
            let role = role.to_owned();
            let grant = pb::AuthUserGrantRoleRequest { user, role };
            auth.user_grant_role(grant).await.expect("both are there");
        }
        auth.auth_enable(pb::AuthEnableRequest {}).await.expect("there is a root");
    }

    async fn sign_in(&self, name: &str, password: &str) -> Result<String, Status> {
        let name = name.to_owned();
        let password = password.to_owned();
        let request = pb::AuthenticateRequest { name, password };
        Ok(self.auth().await.authenticate(request).await?.into_inner().token)
    }

    async fn read_with_token(&self, token: &str) -> Result<i64, Code> {
        let request = pb::RangeRequest { key: "a".into(), ..Default::default() };
        let response = self.kv().await.range(with_token(token, request)).await;
        response.map(|response| response.into_inner().count).map_err(|status| status.code())
    }
}

#[tokio::test]
async fn a_token_survives_a_restart_but_not_a_password_change() {
    let server = Server::start().await;
    server.put("a", "1").await;
    server.enable_auth().await;
    let root = server.sign_in("root", "root").await;
    let ann = server.sign_in("ann", "ann").await;
    let root = root.expect("it is the password");
    let ann = ann.expect("it is the password");
    let server = server.restart().await;
    assert_eq!(server.read_with_token(&ann).await, Ok(1), "the log replays the token");
    let mut auth = server.auth().await;
    auth.user_change_password(with_token(&root, password("ann", "new"))).await.expect("root may");
    assert_eq!(server.read_with_token(&ann).await, Err(Code::Unauthenticated));
    assert!(server.sign_in("ann", "ann").await.is_err());
    let ann = server.sign_in("ann", "new").await.expect("it is the password");
    assert_eq!(server.read_with_token(&ann).await, Ok(1));
    auth.auth_disable(with_token(&root, pb::AuthDisableRequest {})).await.expect("root may");
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("authentication is disabled");
    assert_eq!(
        server.read_with_token(&ann).await,
        Err(Code::Unauthenticated),
        "disabling dropped all tokens"
    );
}

#[tokio::test]
async fn an_idle_token_expires() {
    let time = Duration::from_millis(1500);
    let server = Server::start_with(|settings| {
        settings.tokens = TokenSettings::Simple { time };
    })
    .await;
    server.enable_auth().await;
    let ann = server.sign_in("ann", "ann").await.expect("it is the password");
    crate::wait_until("the token to expire", async || {
        // Each request extends the token, so stay idle between attempts.
        tokio::time::sleep(2 * time).await;
        server.read_with_token(&ann).await == Err(Code::Unauthenticated)
    })
    .await;
}

#[tokio::test]
async fn a_jwt_survives_a_restart_but_not_a_password_change() {
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
    file.write_all(&[b'k'; 40]).expect("it can be written");
    let key = JwtKey::read("HS256", file.path()).expect("it is long enough");
    let time = Duration::from_secs(3600);
    let signed = |settings: &mut althing_node::Settings| {
        settings.tokens = TokenSettings::Jwt { key: key.clone(), time };
    };
    let server = Server::start_with(signed).await;
    server.put("a", "1").await;
    server.enable_auth().await;
    let ann = server.sign_in("ann", "ann").await.expect("it is the password");
    assert_eq!(ann.split('.').count(), 3, "{ann}");
    assert_eq!(server.read_with_token(&ann).await, Ok(1));
    let server = server.restart().await;
    assert_eq!(server.read_with_token(&ann).await, Ok(1));
    assert_eq!(server.read_with_token(&format!("{ann}x")).await, Err(Code::Unauthenticated));
    let root = server.sign_in("root", "root").await.expect("it is the password");
    let mut auth = server.auth().await;
    auth.user_change_password(with_token(&root, password("ann", "new"))).await.expect("root may");
    assert_eq!(server.read_with_token(&ann).await, Err(Code::Unauthenticated));
}

#[tokio::test]
async fn a_watch_is_cancelled_when_its_permission_is_revoked() {
    let server = Server::start().await;
    server.enable_auth().await;
    let root = server.sign_in("root", "root").await.expect("it is the password");
    let ann = server.sign_in("ann", "ann").await.expect("it is the password");
    let mut client = WatchClient::new(server.channel().await);
    let (requests, stream) = tokio::sync::mpsc::channel(1);
    let create = pb::WatchCreateRequest { key: "a".into(), ..Default::default() };
    let union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    requests.send(pb::WatchRequest { request_union: union }).await.expect("there is room");
    let responses = client.watch(with_token(&ann, ReceiverStream::new(stream))).await;
    let mut responses = responses.expect("the call succeeds").into_inner();
    let first = responses.message().await.expect("the stream is open").expect("a response");
    assert!(first.created && !first.canceled, "{first:?}");

    let put = pb::PutRequest { key: "a".into(), ..Default::default() };
    server.kv().await.put(with_token(&root, put.clone())).await.expect("root may");
    let received = responses.message().await.expect("the stream is open").expect("a response");
    assert_eq!(received.events.len(), 1);

    let role = "r".to_owned();
    let key = "a".into();
    let revoke = pb::AuthRoleRevokePermissionRequest { role, key, range_end: "".into() };
    let mut auth = server.auth().await;
    auth.role_revoke_permission(with_token(&root, revoke)).await.expect("it exists");
    // The watch is cancelled immediately, without another write.
    let ended = within_timeout("the end", responses.message())
        .await
        .expect("the stream is open")
        .expect("a response");
    assert!(ended.canceled && ended.events.is_empty(), "{ended:?}");
    assert!(ended.cancel_reason.contains("permission denied"), "{ended:?}");
}

#[tokio::test]
async fn a_denied_renewal_does_not_end_the_stream() {
    let server = Server::start().await;
    let own = server.grant(300).await;
    let foreign = server.grant(300).await;
    let tied = pb::PutRequest { key: "x".into(), lease: foreign, ..Default::default() };
    server.kv().await.put(tied).await.expect("the put succeeds");
    server.enable_auth().await;
    let ann = server.sign_in("ann", "ann").await.expect("that is her password");
    let requests = [foreign, own, foreign, own].map(|id| pb::LeaseKeepAliveRequest { id });
    let mut client = LeaseClient::new(server.channel().await);
    let responses = client.lease_keep_alive(with_token(&ann, tokio_stream::iter(requests))).await;
    let mut responses = responses.expect("the call succeeds").into_inner();
    let mut received = Vec::new();
    while let Some(response) =
        within_timeout("a response", responses.message()).await.expect("the stream is open")
    {
        received.push((response.id, response.ttl > 0));
    }
    received.sort_unstable();
    let mut wanted = [(own, true), (own, true), (foreign, false), (foreign, false)];
    wanted.sort_unstable();
    assert_eq!(received, wanted);
}

#[tokio::test]
async fn a_flood_of_wrong_passwords_is_bounded_and_others_are_served() {
    let server = Server::start().await;
    server.put("a", "1").await;
    server.enable_auth().await;
    let ann = server.sign_in("ann", "ann").await.expect("it is the password");
    let mut flood = JoinSet::new();
    let channel = server.channel().await;
    for number in 0..300 {
        let mut auth = AuthClient::new(channel.clone());
        flood.spawn(async move {
            let name = format!("user{}", number % 7);
            let password = "wrong".to_owned();
            let asked = auth.authenticate(pb::AuthenticateRequest { name, password }).await;
            asked.expect_err("it is not the password").code()
        });
    }
    for _ in 0..20 {
        assert_eq!(server.read_with_token(&ann).await, Ok(1));
    }
    let codes = flood.join_all().await;
    let count = |code: Code| codes.iter().filter(|other| **other == code).count();
    let wrong = count(Code::InvalidArgument);
    let refused = count(Code::ResourceExhausted);
    assert_eq!(wrong + refused, 300, "{codes:?}");
    assert!(wrong > 0 && refused > 0, "{wrong} were checked, {refused} were sent away");
}
