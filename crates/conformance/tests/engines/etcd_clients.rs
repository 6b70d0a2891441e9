//! The etcd engine together with etcdctl, authentication and TLS.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use althing::kv::Write;
use althing::{Althing, ErrorKind};
use althing_conformance::{Deployment, TEST_TIMEOUT, retry, servers};
use althing_testbed::{Member, Process, clean_command, program};
use rustix::process::Signal;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// An etcd cluster and the path of etcdctl.
struct Etcd {
    deployment: Deployment,
    etcdctl: PathBuf,
}

impl Etcd {
    fn start() -> Self {
        Self { etcdctl: program("etcdctl"), deployment: servers::etcd().expect("it is installed") }
    }

    async fn connect(&self) -> Althing {
        retry(async || Althing::connect(&self.deployment.url()).await).await
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = clean_command(&self.etcdctl);
        let endpoints = self.deployment.addresses().join(",");
        command.env("ETCDCTL_API", "3").args(["--endpoints", &endpoints]).args(arguments);
        command.stdin(Stdio::null());
        command
    }

    fn run(&self, arguments: &[&str]) -> String {
        let Output { status, stdout, stderr } =
            self.command(arguments).output().expect("the program starts");
        let output = String::from_utf8_lossy(&stderr);
        assert!(status.success(), "etcdctl {arguments:?}: {output}");
        String::from_utf8(stdout).expect("text")
    }

    /// Returns the sum of a metric over all members.
    fn metric(&self, name: &str) -> usize {
        let count = |address: &String| {
            let mut stream = TcpStream::connect(address).expect("the server listens");
            write!(stream, "GET /metrics HTTP/1.0\r\n\r\n").expect("it reads");
            let mut metrics = String::new();
            stream.read_to_string(&mut metrics).expect("a response");
            let mut lines = metrics.lines().filter_map(|line| line.strip_prefix(name));
            lines.find_map(|rest| rest.strip_prefix(' ')?.parse::<usize>().ok()).expect(name)
        };
        self.deployment.addresses().iter().map(count).sum()
    }
}

/// A running `etcdctl lock` or `etcdctl elect`, which holds until it is interrupted.
struct EtcdctlHolder {
    process: Process,
    lines: UnboundedReceiver<String>,
}

impl EtcdctlHolder {
    fn start(etcd: &Etcd, arguments: &[&str]) -> Self {
        let mut process = Process::spawn(etcd.command(arguments).stdout(Stdio::piped()));
        let lines = althing_conformance::output_lines(&mut process);
        Self { process, lines }
    }

    /// Waits until etcdctl holds the lock or leads. Returns the key that it prints.
    async fn holds(&mut self) -> String {
        let line = timeout(TEST_TIMEOUT, self.lines.recv()).await.expect("the waiter acquires");
        line.expect("etcdctl prints its key")
    }

    /// Sends SIGINT, so that etcdctl releases and exits.
    fn end(&self) {
        self.process.signal(Signal::INT);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, etcdctl"]
async fn etcdctl_and_the_library_exclude_each_other() {
    let etcd = Etcd::start();
    let althing = etcd.connect().await;
    for (theirs, is_election) in [(&["lock", "job"][..], false), (&["elect", "job", "me"], true)] {
        let acquire = || {
            if is_election {
                althing.election("job").campaign("us")
            } else {
                althing.lock("job").acquire()
            }
        };
        let ours = acquire().await.expect("the lock is free");
        let mut first = EtcdctlHolder::start(&etcd, theirs);
        let waits = timeout(Duration::from_secs(1), first.holds()).await;
        assert!(waits.is_err(), "etcdctl {theirs:?} acquired what the library holds");
        ours.release().await.expect("the release succeeds");
        let key = first.holds().await;
        assert!(key.starts_with("job/"), "{key}");
        assert!(
            acquire().no_wait().await.is_err_and(|error| error.is_busy()),
            "two clients hold one lock"
        );
        let next = tokio::spawn(acquire().into_future());
        tokio::time::sleep(Duration::from_millis(300)).await;
        assert!(!next.is_finished(), "the library acquired what etcdctl {theirs:?} holds");
        let lines = althing.list_resources().await.expect("a response");
        assert!(lines.iter().any(|line| line.name() == "job"), "{lines:?}");
        first.end();
        let next =
            timeout(TEST_TIMEOUT, next).await.expect("the waiter acquires").expect("no panic");
        next.expect("the lock is free").release().await.expect("the release succeeds");
    }
}

/// An expiring key is attached to a lease. Rewriting it must not leak the previous lease.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, etcdctl"]
async fn an_entry_has_one_lease_however_often_it_is_written() {
    let etcd = Etcd::start();
    let kv = etcd.connect().await.kv();
    let leases = || etcd.run(&["lease", "list"]).lines().skip(1).count();
    for value in ["a", "b", "c"] {
        let write = Write::put("key", value).ttl(Duration::from_secs(3600));
        kv.write(write.clone()).await.expect("the write succeeds");
        assert_eq!(kv.write(write.if_absent()).await.expect("a response"), None);
        assert_eq!(leases(), 1);
    }
    assert_eq!(etcd.run(&["get", "key", "--print-value-only"]), "c\n");
    kv.put("key", "permanent").await.expect("the write succeeds");
    assert_eq!(leases(), 0);
    assert!(
        kv.get("key").await.expect("a response").is_some(),
        "the key was deleted with its old lease"
    );
}

/// etcd keeps tombstones of deleted keys and scans them on each read of a wait queue.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, etcdctl"]
async fn a_lock_has_one_key_however_often_it_is_taken() {
    let etcd = Etcd::start();
    let althing = etcd.connect().await;
    let mut keys = BTreeSet::new();
    for round in 0..8 {
        let guard = althing.lock("job").acquire().await.expect("the lock is free");
        let refused = althing.lock("job").acquire().no_wait().await;
        assert!(refused.is_err_and(|error| error.is_busy()));
        keys.insert(guard.key());
        if round % 2 == 0 {
            guard.release().await.expect("the release succeeds");
        }
    }
    // A dropped guard is released while the next claim already waits, which takes another key.
    assert!(keys.len() <= 3, "{keys:?}");
}

/// The other locks' keys share this lock's prefix and change constantly.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, etcdctl"]
async fn busy_locks_with_the_same_prefix_do_not_delay_a_free_lock() {
    let etcd = Etcd::start();
    let mut others = JoinSet::new();
    for number in 0..32 {
        let lock = etcd.connect().await.lock(&format!("job/{number}"));
        others.spawn(async move {
            loop {
                let guard = lock.acquire().await.expect("the lock is free");
                guard.release().await.expect("the release succeeds");
            }
        });
    }
    let lock = etcd.connect().await.lock("job");
    for _ in 0..10 {
        let taken = timeout(TEST_TIMEOUT / 4, lock.try_acquire()).await.expect("a response");
        taken
            .expect("a response")
            .expect("the lock is free")
            .release()
            .await
            .expect("the release succeeds");
    }
    others.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, etcdctl"]
async fn all_waiters_share_one_watch_stream() {
    const WAITING: usize = 20;
    let etcd = Etcd::start();
    etcd.connect().await;
    // A slow member must not time out, because failover would open a second stream.
    let long_timeout = format!("{}?timeout_ms=600000", etcd.deployment.url());
    let althing = Althing::connect(&long_timeout).await.expect("they are there");
    let guard = althing.lock("job").acquire().await.expect("the lock is free");
    let mut waiting = JoinSet::new();
    for _ in 0..WAITING {
        let acquire = althing.lock("job").acquire();
        waiting.spawn(async move { acquire.await?.release().await });
    }
    let start = Instant::now();
    while etcd.metric("etcd_debugging_mvcc_watcher_total") < WAITING {
        assert!(start.elapsed() < TEST_TIMEOUT, "not all clients are waiting");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(etcd.metric("etcd_debugging_mvcc_watch_stream_total"), 1);
    guard.release().await.expect("the release succeeds");
    let all = timeout(TEST_TIMEOUT, waiting.join_all()).await.expect("all waiters acquire");
    assert!(all.iter().all(Result::is_ok), "{all:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, etcdctl"]
async fn a_user_needs_the_right_password() {
    let etcd = Etcd::start();
    etcd.connect().await;
    etcd.run(&["user", "add", "root:secret"]);
    etcd.run(&["user", "grant-role", "root", "root"]);
    etcd.run(&["auth", "enable"]);
    let as_user = |user: &str| etcd.deployment.url().replace("://", &format!("://{user}"));
    for stranger in ["", "root:wrong@", "unknown:secret@"] {
        let refused = match Althing::connect(&as_user(stranger)).await {
            Ok(althing) => althing.lock("job").acquire().await.map(|_| ()),
            Err(error) => Err(error),
        };
        let refused = refused.expect_err(stranger);
        assert_eq!(refused.kind(), ErrorKind::Denied, "{refused}");
        assert!(
            !format!("{refused:?} {refused:#?}").contains("wrong"),
            "the error contains a password"
        );
    }
    let althing = Althing::connect(&as_user("root:secret@")).await.expect("the right password");
    let guard = althing.lock("job").acquire().await.expect("the lock is free");
    let next = tokio::spawn(althing.lock("job").acquire().into_future());
    tokio::time::sleep(Duration::from_millis(300)).await;
    guard.release().await.expect("the release succeeds");
    let next = timeout(TEST_TIMEOUT, next).await.expect("the waiter acquires").expect("no panic");
    next.expect("the lock is free").release().await.expect("the release succeeds");

    // This invalidates all auth tokens, and many requests notice that concurrently.
    for word in ["disable", "enable"] {
        etcd.run(&["--user", "root:secret", "auth", word]);
    }
    let acquire = |number: u32| {
        let lock = althing.lock(&format!("job-{number}"));
        async move { lock.acquire().await?.release().await }
    };
    for held in (0..32).map(acquire).collect::<JoinSet<_>>().join_all().await {
        held.expect("the client authenticates again");
    }
}

/// Creates a self-signed server and client certificate for loopback. Returns its path and the
/// key's.
fn certificate(folder: &Path) -> (String, String) {
    let openssl = program("openssl");
    let [certificate, key] =
        ["cert.pem", "key.pem"].map(|name| folder.join(name).display().to_string());
    let made = clean_command(openssl)
        .args(["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1"])
        .args(["-nodes", "-days", "2", "-subj", "/CN=test", "-keyout", &key, "-out", &certificate])
        .args(["-addext", "subjectAltName=IP:127.0.0.1"])
        .args(["-addext", "extendedKeyUsage=serverAuth,clientAuth"])
        .args(["-addext", "basicConstraints=critical,CA:FALSE"])
        .output()
        .expect("the program starts");
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    (certificate, key)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, openssl"]
async fn client_and_server_certificates_are_verified() {
    let program = program("etcd");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (certificate, key) = certificate(folder.path());
    let members = Member::numbered(1, folder.path());
    let client = members[0].client;
    let mut command = members[0].etcd_command(&program, &members, "https");
    command.args(["--cert-file", &certificate, "--key-file", &key]).args([
        "--client-cert-auth",
        "--trusted-ca-file",
        &certificate,
    ]);
    let node = members[0].node(command);
    let _deployment = Deployment::start(folder, vec![node], |_| String::new());
    let trusting = format!("etcds://127.0.0.1:{client}?cacert={certificate}");
    let start = Instant::now();
    let althing = loop {
        match Althing::connect(&format!("{trusting}&cert={certificate}&key={key}")).await {
            Ok(althing) => break althing,
            Err(error) => assert!(start.elapsed() < TEST_TIMEOUT, "{error}: {error:?}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    let guard = althing.lock("job").acquire().await.expect("the lock is free");
    guard.release().await.expect("the release succeeds");
    for (url, hint) in [
        (trusting.clone(), "cert="),
        (format!("etcds://127.0.0.1:{client}"), "cacert="),
        (format!("etcd://127.0.0.1:{client}"), "etcds://"),
    ] {
        let error = Althing::connect(&url).await.expect_err(&url);
        assert_eq!(error.kind(), ErrorKind::Unreachable, "{url}: {error:?}");
        let next_step = error.next_step().unwrap_or_default();
        assert!(next_step.contains(hint), "{url}: {error}: {error:?}");
    }
    let missing = format!("{trusting}&cert={certificate}");
    let error = Althing::connect(&missing).await.expect_err("no key");
    assert_eq!(error.kind(), ErrorKind::Input, "{error}");
}
