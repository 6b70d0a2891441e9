//! Clusters with TLS: client and peer authentication, and certificate rotation.

use std::fs;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Output;

use althing_etcd_api::etcdserverpb as pb;
use althing_etcd_api::etcdserverpb::kv_client::KvClient;
use althing_testbed::{clean_command, free_port, program};
use serde_json::json;
use tempfile::TempDir;

use crate::support::{
    Cluster, TEST_TIMEOUT, althing, code, http, http_get, stderr, wait_until, with_endpoints,
};

/// A folder of certificates.
struct Certificates(TempDir);

impl Certificates {
    /// Creates a CA, one certificate that all nodes share, and one client certificate.
    fn new() -> Self {
        let certificates = Self(tempfile::tempdir().expect("a temporary folder"));
        certificates.make(&["authority"]);
        certificates.make(&["node", "node"]);
        certificates.make(&["client", "app"]);
        certificates
    }

    fn make(&self, arguments: &[&str]) {
        let made = althing()
            .args(["server", "certificate"])
            .args(arguments)
            .arg("--folder")
            .arg(self.0.path())
            .output()
            .expect("the binary starts");
        assert!(made.status.success(), "{made:?}");
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn text(&self, name: &str) -> String {
        self.path(name).display().to_string()
    }

    /// Returns the TLS flags for `althing server serve`.
    fn of_node(&self) -> Vec<String> {
        let files = [
            ("--tls-cert", "node.crt"),
            ("--tls-key", "node.key"),
            ("--client-ca", "ca.crt"),
            ("--peer-ca", "ca.crt"),
        ];
        files.into_iter().flat_map(|(flag, name)| [flag.to_owned(), self.text(name)]).collect()
    }

    /// Runs a command with the client certificate.
    fn run(&self, endpoints: &str, arguments: &[&str]) -> Output {
        let mut command = with_endpoints(endpoints, arguments);
        command.arg("--cacert").arg(self.path("ca.crt"));
        command.arg("--cert").arg(self.path("app.crt")).arg("--key").arg(self.path("app.key"));
        command.output().expect("the binary starts")
    }

    fn curl(&self, curl: &Path, url: &str, arguments: &[&str]) -> String {
        let mut command = clean_command(curl);
        command.args(["--silent", "--cacert"]).arg(self.path("ca.crt"));
        command.arg("--cert").arg(self.path("app.crt")).arg("--key").arg(self.path("app.key"));
        let output = command.args(arguments).arg(url).output().expect("curl runs");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }
}

fn start(count: usize, arguments: &[String]) -> Cluster {
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let mut cluster = Cluster::plan(count, &arguments);
    for server in &mut cluster.servers {
        server.start();
    }
    cluster
}

/// Probes and Prometheus need no certificate, and cannot read keys.
#[tokio::test]
async fn monitoring_has_a_separate_port() {
    let certificates = Certificates::new();
    let port = free_port();
    let mut arguments = certificates.of_node();
    arguments.extend(["--listen-metrics".to_owned(), format!("127.0.0.1:{port}")]);
    let cluster = start(1, &arguments);
    wait_until("the node is ready", || {
        http_get(port, "/readyz").is_some_and(|(status, _)| status == 200)
    });
    let (status, metrics) = http_get(port, "/metrics").expect("a response");
    assert!(status == 200 && metrics.contains("althing_server_has_leader 1"), "{metrics}");
    assert_eq!(
        http_get(cluster.servers[0].client, "/metrics").map(|(status, _)| status),
        Some(400)
    );

    let body = json!({ "key": "YQ==" }).to_string();
    let read = http(port, "POST", "/v3/kv/range", &body).expect("a response");
    assert_eq!(read.0, 404, "{}", read.1);
    let mut clients =
        KvClient::connect(format!("http://127.0.0.1:{port}")).await.expect("the port is open");
    let range = pb::RangeRequest { key: b"a".to_vec().into(), ..pb::RangeRequest::default() };
    let refused = clients.range(range).await.expect_err("the metrics port serves no keys");
    assert_eq!(refused.code(), tonic::Code::Unimplemented);
}

#[test]
fn a_tls_cluster_requires_a_client_certificate() {
    let certificates = Certificates::new();
    let cluster = start(3, &certificates.of_node());
    let endpoints = cluster.endpoints();
    wait_until("all nodes serve", || {
        cluster.servers.iter().all(|server| {
            code(&certificates.run(&server.endpoint(), &["kv", "get", "a", "--count-only"]))
                == Some(0)
        })
    });
    let put = certificates.run(&endpoints, &["kv", "put", "a", "b"]);
    assert_eq!(code(&put), Some(0), "{put:?}");
    let status = certificates.run(&endpoints, &["server", "status", "-o", "raw"]);
    assert_eq!(String::from_utf8_lossy(&status.stdout).matches("follower").count(), 2);

    for command in [&["kv", "get", "a"][..], &["lock", "a", "--no-wait", "--", "true"]] {
        let none = with_endpoints(
            &format!("https://{endpoints}").replace(',', ",https://"),
            &command[..3],
        )
        .arg("--cacert")
        .arg(certificates.path("ca.crt"))
        .args(&command[3..])
        .output()
        .expect("the binary starts");
        assert_eq!(code(&none), Some(5), "{none:?}");
        assert!(stderr(&none).contains("--cert FILE"), "{none:?}");
    }

    let stranger = Certificates::new();
    let misled = stranger.run(&endpoints, &["kv", "get", "a"]);
    assert_eq!(code(&misled), Some(5), "{misled:?}");
    assert!(stderr(&misled).contains("--cacert FILE"), "{misled:?}");
    fs::copy(certificates.path("ca.crt"), stranger.path("ca.crt")).expect("writable");
    let refused = stranger.run(&endpoints, &["kv", "put", "a", "c"]);
    assert_eq!(code(&refused), Some(5), "{refused:?}");
    assert!(stderr(&refused).contains("pass a certificate from a CA"), "{refused:?}");

    let plain =
        with_endpoints(&endpoints, &["kv", "get", "a"]).output().expect("the binary starts");
    assert_ne!(code(&plain), Some(0), "{plain:?}");
    assert!(stderr(&plain).contains("https://"), "{plain:?}");
}

#[test]
fn a_certificate_identifies_its_user() {
    let certificates = Certificates::new();
    certificates.make(&["client", "root"]);
    let password = certificates.path("password");
    fs::write(&password, "open sesame\n").expect("writable");
    let mut arguments = certificates.of_node();
    arguments.extend(["--root-password-file".to_owned(), password.display().to_string()]);
    let cluster = start(3, &arguments);
    let endpoints = cluster.endpoints();
    let run_as = |name: &str, arguments: &[&str]| {
        let mut command = with_endpoints(&endpoints, arguments);
        command.arg("--cacert").arg(certificates.path("ca.crt"));
        command.arg("--cert").arg(certificates.path(&format!("{name}.crt")));
        command.arg("--key").arg(certificates.path(&format!("{name}.key")));
        command.output().expect("the binary starts")
    };
    wait_until("the root user is there", || {
        code(&run_as("root", &["kv", "put", "a", "b"])) == Some(0)
    });
    let stranger = run_as("app", &["kv", "get", "a"]);
    assert_eq!(code(&stranger), Some(8), "the certificate names no user: {stranger:?}");
    for arguments in [
        &["server", "role", "add", "reader"][..],
        &["server", "role", "grant-permission", "reader", "read", "a"],
        &["server", "user", "add", "app", "--no-password"],
        &["server", "user", "grant-role", "app", "reader"],
    ] {
        let output = run_as("root", arguments);
        assert_eq!(code(&output), Some(0), "{arguments:?}: {output:?}");
    }
    assert_eq!(run_as("app", &["kv", "get", "a", "-o", "raw"]).stdout, b"b");
    assert_eq!(code(&run_as("app", &["kv", "put", "a", "c"])), Some(8));

    // A password takes precedence over a certificate.
    let mut command = with_endpoints(&endpoints, &["kv", "put", "a", "c", "--user", "root"]);
    command.arg("--password-file").arg(&password).arg("--cacert").arg(certificates.path("ca.crt"));
    command.arg("--cert").arg(certificates.path("app.crt"));
    command.arg("--key").arg(certificates.path("app.key"));
    let output = command.output().expect("the binary starts");
    assert_eq!(code(&output), Some(0), "{output:?}");
}

#[test]
fn no_client_is_served_before_authentication_is_enabled() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let password = folder.path().join("password");
    fs::write(&password, "open sesame\n").expect("writable");
    let path = password.display().to_string();
    // With one of three nodes there is no leader, so authentication cannot be enabled yet.
    let mut cluster = Cluster::plan(3, &["--root-password-file", &path]);
    cluster.servers[0].start();
    let endpoint = cluster.servers[0].endpoint();
    wait_until("it listens", || TcpStream::connect(&endpoint).is_ok());
    let early =
        with_endpoints(&endpoint, &["kv", "get", "a", "--serializable", "--timeout", "500ms"]);
    let mut early = early;
    assert_ne!(code(&early.output().expect("the binary starts")), Some(0));
    cluster.servers[1].start();
    wait_until("authentication is enabled", || {
        let mut command = with_endpoints(&endpoint, &["kv", "put", "a", "b", "--user", "root"]);
        command.args(["--password-file", &path]);
        code(&command.output().expect("the binary starts")) == Some(0)
    });
    let anonymous =
        with_endpoints(&endpoint, &["kv", "get", "a"]).output().expect("the binary starts");
    assert_eq!(code(&anonymous), Some(8), "{anonymous:?}");
}

#[test]
fn an_empty_root_password_is_rejected() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let password = folder.path().join("password");
    fs::write(&password, "\n").expect("writable");
    let mut command = althing();
    command.args(["serve", "--name", "n1", "--data"]).arg(folder.path().join("data"));
    for flag in ["--listen-client", "--listen-peer"] {
        command.args([flag, &format!("127.0.0.1:{}", free_port())]);
    }
    let output =
        command.arg("--root-password-file").arg(&password).output().expect("the binary starts");
    assert_eq!(code(&output), Some(2), "{output:?}");
    assert!(stderr(&output).contains("is empty"), "{output:?}");
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs curl, etcdctl"]
fn other_clients_speak_tls_too() {
    let etcdctl = program("etcdctl");
    let curl = program("curl");
    let certificates = Certificates::new();
    let cluster = start(1, &certificates.of_node());
    let endpoint = cluster.servers[0].endpoint();
    let url = format!("https://{endpoint}/health");
    wait_until("it is healthy", || {
        certificates.curl(&curl, &url, &["--http1.1"]).contains("\"true\"")
    });
    let shown = certificates.curl(&curl, &url, &["--http2", "--write-out", "%{http_version}"]);
    assert!(shown.ends_with('2'), "{shown}");
    let plain = certificates.curl(&curl, &url.replace("https", "http"), &[]);
    assert!(plain.contains("HTTP request to an HTTPS server"), "{plain}");

    let output = clean_command(etcdctl)
        .env("ETCDCTL_API", "3")
        .args(["--endpoints", &format!("https://{endpoint}")])
        .args(["--cacert", &certificates.text("ca.crt")])
        .args(["--cert", &certificates.text("app.crt"), "--key", &certificates.text("app.key")])
        .args(["put", "a", "b"])
        .output()
        .expect("etcdctl runs");
    assert_eq!(output.stdout, b"OK\n", "{output:?}");
}

#[test]
fn a_node_without_the_right_certificate_is_no_member() {
    let ours = Certificates::new();
    let theirs = Certificates::new();
    let arguments = ours.of_node();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let mut cluster = Cluster::plan(3, &arguments);
    cluster.servers[2].set("--peer-ca", theirs.text("ca.crt"));
    cluster.servers[2].set("--tls-cert", theirs.text("node.crt"));
    cluster.servers[2].set("--tls-key", theirs.text("node.key"));
    for server in &mut cluster.servers {
        server.start();
    }
    for server in &cluster.servers[..2] {
        wait_until("two of three serve", || {
            code(&ours.run(&server.endpoint(), &["kv", "put", "a", "b"])) == Some(0)
        });
    }
    wait_until("the third node logs a TLS failure", || {
        cluster.servers[2].log().contains("TLS handshake failed")
    });
    let alone = theirs.run(&cluster.servers[2].endpoint(), &["kv", "get", "a", "--serializable"]);
    assert_ne!(code(&alone), Some(0), "the node without a quorum must not serve");
}

#[test]
fn certificates_are_reloaded_without_a_restart() {
    let certificates = Certificates::new();
    let cluster = start(1, &certificates.of_node());
    let endpoint = cluster.servers[0].endpoint();
    let served = |client: &Certificates| {
        code(&client.run(&endpoint, &["kv", "get", "a", "--count-only"])) == Some(0)
    };
    wait_until("it serves", || served(&certificates));

    let after = Certificates::new();
    assert!(!served(&after));
    for name in ["node.key", "node.crt", "ca.crt"] {
        let from = after.path(name);
        let to = certificates.path(name);
        let beside = to.with_extension("beside");
        fs::copy(from, &beside).expect("writable");
        fs::rename(beside, to).expect("writable");
    }
    wait_until("the new CA is in use", || served(&after));
    assert!(!served(&certificates), "client certificates of the old CA are rejected");
}

#[test]
fn half_open_handshakes_time_out_and_do_not_affect_clients() {
    const STRANGERS: usize = 300;
    let certificates = Certificates::new();
    let cluster = start(1, &certificates.of_node());
    let endpoint = cluster.servers[0].endpoint();
    let served = || code(&certificates.run(&endpoint, &["kv", "put", "a", "b"])) == Some(0);
    wait_until("it serves", served);

    let mut strangers: Vec<TcpStream> = (0..STRANGERS)
        .map(|position| {
            let mut stream = TcpStream::connect(&endpoint).expect("the server listens");
            stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("a valid timeout");
            // Send the header of a TLS record that never completes, or nothing.
            if position.is_multiple_of(2) {
                stream.write_all(&[22, 3, 1, 2, 0, 1]).expect("the write succeeds");
            }
            stream
        })
        .collect();
    assert!(served(), "during the open handshakes");
    for stranger in &mut strangers {
        let ended = stranger.read(&mut [0; 64]).or_else(|error| match error.kind() {
            ErrorKind::ConnectionReset => Ok(0),
            _ => Err(error),
        });
        assert!(matches!(ended, Ok(0)), "{ended:?}");
    }
    assert!(served(), "after the handshakes timed out");
}

#[test]
fn unusable_files_are_named() {
    let certificates = Certificates::new();
    let arguments = certificates.of_node();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let mut cluster = Cluster::plan(1, &arguments);
    cluster.servers[0].set("--tls-key", certificates.text("app.key"));
    let output = cluster.servers[0].run_until_exit();
    assert_eq!(code(&output), Some(1), "{output:?}");
    assert!(stderr(&output).contains("app.key cannot be used together"), "{output:?}");

    for (arguments, expected) in [
        (&["--cacert", "/no/such/file"][..], "cannot read /no/such/file of --cacert"),
        (&["--cert", &certificates.text("app.crt")], "--key is missing"),
        (&["--cacert", &certificates.text("app.key")], "--cacert holds no certificate"),
    ] {
        let output = with_endpoints("127.0.0.1:1", &["server", "status"])
            .args(arguments)
            .output()
            .expect("the binary starts");
        assert_eq!(code(&output), Some(2), "{output:?}");
        assert!(stderr(&output).contains(expected), "{output:?}");
    }
}

#[test]
fn a_ca_is_never_replaced_and_keys_are_private() {
    use std::os::unix::fs::PermissionsExt as _;

    let certificates = Certificates::new();
    let run = |arguments: &[&str]| {
        let mut command = althing();
        command
            .arg("server")
            .arg("certificate")
            .args(arguments)
            .arg("--folder")
            .arg(certificates.0.path());
        command.output().expect("the binary starts")
    };
    for arguments in [&["authority"][..], &["client", "app"]] {
        let output = run(arguments);
        assert_eq!(code(&output), Some(2), "{output:?}");
        assert!(stderr(&output).contains("already exists"), "{output:?}");
    }
    let before = fs::read(certificates.path("app.crt")).expect("readable");
    assert_eq!(code(&run(&["client", "app", "--replace"])), Some(0));
    assert_ne!(fs::read(certificates.path("app.crt")).expect("readable"), before);
    for name in ["ca.key", "app.key", "node.key"] {
        let mode = fs::metadata(certificates.path(name)).expect("it exists").permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{name}");
    }
    assert_eq!(code(&run(&["client", "../app"])), Some(2));
    assert_eq!(code(&run(&["node", "n1", "--hosts", "not a host"])), Some(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_embedded_member_demands_client_certificates() {
    let certificates = Certificates::new();
    let address = format!("127.0.0.1:{}", free_port());
    let [data, certificate, key, ca] =
        ["data", "node.crt", "node.key", "ca.crt"].map(|name| certificates.text(name));
    let tls = format!("cert={certificate}&key={key}&client_ca={ca}");
    let url = format!("althing://embedded?data={data}&clients={address}&{tls}");
    let member = ::althing::Althing::connect(&url).await.expect("it starts");
    member.kv().put("key", "value").await.expect("its own process is served");
    let get = ["kv", "get", "key", "-o", "raw"];
    assert_eq!(certificates.run(&address, &get).stdout, b"value");
    for options in [&[][..], &["--cacert", &ca]] {
        let output =
            with_endpoints(&address, &get).args(options).output().expect("the binary starts");
        assert!(!output.status.success(), "{output:?}");
    }
}
