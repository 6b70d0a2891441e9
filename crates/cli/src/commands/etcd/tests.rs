//! Tests of the syntax, units, precedence and refusals.

use std::time::Duration;

use althing_node::Retention;

use super::convert::{self, Server};
use super::*;
use crate::server::Launch;

fn server(flags: &str, environment: &[(&str, &str)]) -> Result<Server, Failure> {
    let environment = environment.iter().map(|(name, value)| (name.into(), value.into()));
    match Values::read(flags.split_whitespace().map(Into::into).collect(), environment)? {
        Request::Serve(values) => convert::server(&values, Purpose::Serve),
        other => panic!("{other:?}"),
    }
}

#[test]
fn flags_have_gos_syntax_and_etcds_units() {
    let flags = "-name x --name=a -heartbeat-interval=20 --election-timeout 300 --pre-vote \
                 --enable-v2=F --auto-compaction-retention 8 --quota-backend-bytes 0 \
                 --experimental-watch-progress-notify-interval=1m30s --discovery-password secret";
    let environment = [("ETCD_NAME", "b"), ("ETCD_LOG_LEVEL", "warn"), ("ETCD_DATA_DIR", "")];
    let Server { launch: Launch { node, .. }, warnings, .. } =
        server(flags, &environment).expect("valid");
    assert_eq!((&*node.name, &*node.data), ("a", Path::new("a.etcd")));
    assert_eq!((node.heartbeat_interval.as_millis(), node.election_timeout.as_millis()), (20, 300));
    assert_eq!(node.retention, Retention::Time(Duration::from_secs(8 * 3600)));
    assert_eq!((node.quota_bytes, node.limits.watch_progress_interval.as_secs()), (2 << 30, 90));
    let ignored = "--discovery-password, --pre-vote, ETCD_NAME";
    assert_eq!(warnings, [format!("these settings have no effect: {ignored}")]);

    let retention = |flags| server(flags, &[]).expect(flags).launch.node.retention;
    assert_eq!(retention(""), Retention::All);
    let revisions = "--auto-compaction-mode=revision --auto-compaction-retention=8";
    assert_eq!(retention(revisions), Retention::Revisions(8));
}

#[test]
fn a_config_file_overrides_everything_else() {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let yaml = "\u{feff}# Comment\r\nname: 'f'\r\nwal-dir:\r\nproxy: off\r\nlog-outputs: [stderr]\n\
                listen-client-urls: https://localhost:1,http://localhost:2,http://127.0.0.1:2\n\
                initial-cluster: default=http://localhost:2380\nkey-file: misplaced\n\
                watch-progress-notify-interval: 5000000000\n\
                client-transport-security:\n  cert-file: c\n  key-file: k\n  \
                trusted-ca-file: ca\n  client-cert-auth: yes\npeer-transport-security:\n";
    std::fs::write(&file, yaml).expect("the file is writable");
    let environment = [("ETCD_CONFIG_FILE", file.path().to_str().expect("UTF-8"))];
    let Server { launch: Launch { node, addresses, .. }, warnings, .. } =
        server("--name a --data-dir d --force-new-cluster", &environment).expect("valid");
    assert_eq!((&*node.members[0].name, &*node.data), ("f", Path::new("f.etcd")));
    assert_eq!(node.limits.watch_progress_interval, Duration::from_secs(5));
    assert_eq!(node.client_tls.expect("TLS is on").key, Path::new("k"));
    assert!(!node.tls_policy.ignores_common_names);
    let places = addresses.client.iter().map(|it| (it.place.to_string(), it.is_plain));
    assert!(places.eq([("127.0.0.1:1".to_owned(), false), ("127.0.0.1:2".to_owned(), true)]));
    assert!(warnings[0].ends_with("--name, key-file (config file)"), "{warnings:?}");

    for (yaml, expected) in [
        ("name: [", "line"),
        ("ETCD_NAME=a", "`key: value`"),
        ("peer-transport-security: {client-key-file: a}", "--peer-client-cert-file and"),
    ] {
        std::fs::write(&file, yaml).expect("the file is writable");
        let failure = format!("{:?}", server("", &environment).expect_err(yaml));
        assert!(failure.contains(expected), "{failure}");
    }
}

fn server_from_file(yaml: &str, flags: &str) -> Result<Server, Failure> {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&file, yaml).expect("the file is writable");
    server(flags, &[("ETCD_CONFIG_FILE", file.path().to_str().expect("UTF-8"))])
}

#[test]
fn numbers_in_a_config_file_are_those_of_yaml_1_1() {
    for (text, bytes) in [("8.589934592e+09", 8 << 30), ("1_000", 1000), ("010", 8), ("0x10", 16)] {
        let server = server_from_file(&format!("quota-backend-bytes: {text}"), "").expect(text);
        assert_eq!(server.launch.node.quota_bytes, bytes);
    }
    server_from_file("quota-backend-bytes: 1.5", "").expect_err("it has a fraction");
}

/// The sample files of etcd 3.4 to 3.7 set these, and leave most other keys empty.
#[test]
fn the_settings_of_etcds_sample_file_are_accepted() {
    let yaml = "data-dir:\ndiscovery:\ninitial-cluster:\ncors:\nquota-backend-bytes: 0\n\
                discovery-fallback: 'proxy'\nproxy: 'off'\nproxy-read-timeout: 0\n\
                strict-reconfig-check: false\nenable-pprof: true\nenable-v2: true\n\
                force-new-cluster: false\nauto-compaction-retention: \"1\"\nlogger: zap\n\
                cipher-suites: [\n  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,\n]\n\
                peer-transport-security:\n  cert-file:\n  auto-tls: false\n  allowed-cn:\n\
                max-request-bytes: 1.048576e+07\nmax-txn-ops: 10_000\n";
    let Server { launch: Launch { node, .. }, warnings, .. } =
        server_from_file(yaml, "").expect("valid");
    assert!(warnings.iter().any(|it| it.contains("v2 API")), "{warnings:?}");
    assert_eq!((node.limits.write_bytes, node.limits.txn_operations), (10 << 20, 10_000));
}

#[test]
fn aliases_cannot_exhaust_the_memory() {
    let level = |it: usize| format!("a{}: &a{0} [*a{it}, *a{it}, *a{it}]\n", it + 1);
    let multiplied = format!("a0: &a0 x\n{}", (0..40).map(level).collect::<String>());
    for yaml in [&multiplied, "a: &a [*a]", &"[".repeat(200)] {
        server_from_file(yaml, "").expect_err("it has no bound");
    }
}

#[test]
fn a_security_setting_without_effect_stops_the_start() {
    for (yaml, flags, named) in [
        ("client-transport-security: {client-cert-auht: true}", "", "client-cert-auht"),
        ("peer-transport-security: {anything: 1}", "", "anything"),
        ("client-transport-security: {'<<': {client-cert-auth: true}}", "", "<<"),
        ("client-transport-securty: &unused {trusted-ca-file: ca}", "", "securty"),
        ("ClientTLSInfo: {CRLFile: list}", "", "CRLFile"),
        ("client-transport-security:\nclient-cert-auth: true", "", "client-cert-auth (config"),
        ("tls_min_version: TLS1.3", "", "tls-min-version"),
        ("name: a\n---\nclient-transport-security: {client-cert-auth: true}", "", "---"),
        ("name: a", "--client-cert-auth", "--client-cert-auth"),
    ] {
        let failure = format!("{:?}", server_from_file(yaml, flags).expect_err(yaml));
        assert!(failure.contains(named), "{failure}");
    }
    for yaml in [
        "x-tls: &tls {trusted-ca-file: ca}\npeer-transport-security: {<<: *tls, ca-file: }",
        "ca-file: &ca ca\npeer-transport-security: {trusted-ca-file: *ca}",
        "client-cert-auth: false\nunknown: {a: b}",
        "# Nothing",
    ] {
        server_from_file(yaml, "").expect(yaml);
    }
    for name in ["CLIENT_CERT_AUHT", "CLIENT_TRUSTED_CA_FILE", "CA_FILE", "PEER_CERT_ALLOWED_CNS"] {
        server("", &[(&format!("ETCD_{name}"), "true")]).expect_err(name);
    }
    for name in ["CLIENT_PORT", "PEER_SERVICE_HOST", "SSL_DIR", "VERSION", "ROOT_PASSWORD"] {
        server("", &[(&format!("ETCD_{name}"), "1")]).expect(name);
    }
    server("--trusted-ca-file ca", &[("ETCD_CA_FILE", "ca")]).expect("the setting is in force");
}

#[test]
fn a_stray_security_variable_names_the_setting_of_its_topic() {
    for (variable, flag) in [
        ("ETCD_CLIENT_CERT_AUTHENTICATION", "client-cert-auth"),
        ("ETCD_TLS_VERIFY_CLIENT", "client-cert-auth"),
        ("ETCD_PEER_CERT_AUTH", "peer-client-cert-auth"),
        ("ETCD_CACERT", "trusted-ca-file"),
        ("ETCD_CA_CERT_FILE", "trusted-ca-file"),
        ("ETCD_CERTIFICATE_AUTHORITY", "trusted-ca-file"),
        ("etcd_trusted_ca_file", "trusted-ca-file"),
        ("ETCD_CLIENT_CA_FILE", "trusted-ca-file"),
        ("ETCD_PEER_CA_FILE", "peer-trusted-ca-file"),
        ("ETCD_CRL", "client-crl-file"),
    ] {
        let environment = [(variable, "true")];
        let failure = format!("{:?}", server("", &environment).expect_err(variable));
        assert!(failure.contains(&format!("setting {flag},")), "{failure}");
        server(&format!("--{flag}=true"), &environment).expect(variable);
    }
    let others = [("etcd_name", "a"), ("ETCDCTL_CACERT", "ca"), ("ETCD_CACHE_SIZE", "1")];
    assert_eq!(
        server("", &others).expect("none is a security setting").launch.node.name,
        "default"
    );
}

#[test]
fn settings_that_cannot_be_honoured_are_refused() {
    let tls = "--listen-client-urls=https://a:1 --cert-file=c --key-file=k --client-cert-auth";
    for (flags, expected) in [
        ("--nmae a", "no flag --nmae"),
        ("--name", "needs a value"),
        ("--client-cert-auth true", "--FLAG=true"),
        ("--pre-vote=maybe", "true or false"),
        ("grpc-proxy start", "no `etcd grpc-proxy`"),
        ("--peer-cert-allowed-cn=a --peer-cert-allowed-hostname=a", "exclude each other"),
        ("--max-request-bytes=33554432", "at most 15728640"),
        ("--max-txn-ops=0", "at least 1"),
        ("--listen-metrics-urls=https://a:1", "--cert-file is missing"),
        ("--discovery-srv=example.org", "no discovery"),
        ("--heartbeat-interval=100ms", "without a unit"),
        ("--heartbeat-interval=500", "five heartbeat intervals"),
        ("--listen-peer-urls=unix://a:1", "Unix sockets"),
        (
            "--listen-peer-urls=https://a:1 --peer-auto-tls --peer-cert-allowed-cn=a",
            "ca-file is missing",
        ),
        (tls, "--trusted-ca-file is missing"),
        ("--initial-cluster=default=https://a:1,b=https://b:1", "differ in scheme"),
        ("--initial-cluster=a=http://a:1", "not in --initial-cluster"),
        ("--initial-cluster-state=existing", "no other member"),
    ] {
        let failure = format!("{:?}", server(flags, &[]).expect_err(flags));
        assert!(failure.contains(expected), "{flags}: {failure}");
    }
}

#[test]
fn each_flag_is_listed_once() {
    let mut names = std::collections::BTreeSet::new();
    for flag in table::flags() {
        assert!(!flag.name.is_empty() && names.insert(flag.name.clone()), "{}", flag.name);
    }
}
