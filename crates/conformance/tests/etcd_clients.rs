//! What others do on the same etcd: its own tools, users and certificates.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use althing::{Althing, ErrorKind, Write};
use althing_conformance::{Deployment, TEST_TIMEOUT, servers};
use althing_testbed::{Member, Process};
use rustix::process::Signal;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// A cluster, and etcd's own client; nothing where one of them is not installed.
struct Etcd {
    deployment: Deployment,
    etcdctl: PathBuf,
}

impl Etcd {
    fn start() -> Option<Self> {
        Some(Self {
            etcdctl: servers::tool("etcdctl", "etcd-client")?,
            deployment: servers::etcd()?,
        })
    }

    async fn connect(&self) -> Althing {
        let start = Instant::now();
        loop {
            match Althing::connect(&self.deployment.url()).await {
                Ok(althing) => return althing,
                Err(error) => assert!(start.elapsed() < TEST_TIMEOUT, "{error}"),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.etcdctl);
        let endpoints = self.deployment.addresses().join(",");
        command.env("ETCDCTL_API", "3").args(["--endpoints", &endpoints]).args(arguments);
        command.stdin(Stdio::null());
        command
    }

    fn run(&self, arguments: &[&str]) -> String {
        let Output { status, stdout, stderr } =
            self.command(arguments).output().expect("it can be started");
        let said = String::from_utf8_lossy(&stderr);
        assert!(status.success(), "etcdctl {arguments:?}: {said}");
        String::from_utf8(stdout).expect("text")
    }

    /// What all members count of something.
    fn metric(&self, name: &str) -> usize {
        let count = |address: &String| {
            let mut stream = TcpStream::connect(address).expect("it listens");
            write!(stream, "GET /metrics HTTP/1.0\r\n\r\n").expect("it reads");
            let mut metrics = String::new();
            stream.read_to_string(&mut metrics).expect("it answers");
            let mut lines = metrics.lines().filter_map(|line| line.strip_prefix(name));
            lines.find_map(|rest| rest.strip_prefix(' ')?.parse::<usize>().ok()).expect(name)
        };
        self.deployment.addresses().iter().map(count).sum()
    }
}

/// `etcdctl lock` or `etcdctl elect`, which hold what they get until they are told to end.
struct Theirs {
    process: Process,
    lines: UnboundedReceiver<String>,
}

impl Theirs {
    fn start(etcd: &Etcd, arguments: &[&str]) -> Self {
        let mut process = Process::spawn(etcd.command(arguments).stdout(Stdio::piped()));
        let output = BufReader::new(process.stdout.take().expect("it was asked for"));
        let (sender, lines) = unbounded_channel();
        std::thread::spawn(move || {
            let mut lines = output.lines().map_while(Result::ok);
            lines.all(|line| sender.send(line).is_ok())
        });
        Self { process, lines }
    }

    /// Waits until it holds what it wants; the key that it tells.
    async fn holds(&mut self) -> String {
        let line = timeout(TEST_TIMEOUT, self.lines.recv()).await.expect("its turn comes");
        line.expect("it tells its key")
    }

    /// Tells it to give that back, and to end.
    fn end(&self) {
        self.process.signal(Signal::INT);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn etcdctl_and_we_exclude_each_other() {
    let Some(etcd) = Etcd::start() else { return };
    let althing = etcd.connect().await;
    for (theirs, is_election) in [(&["lock", "job"][..], false), (&["elect", "job", "me"], true)] {
        let wish = || {
            if is_election {
                althing.election("job").campaign("us")
            } else {
                althing.lock("job").acquire()
            }
        };
        let ours = wish().await.expect("it is free");
        let mut first = Theirs::start(&etcd, theirs);
        let waits = timeout(Duration::from_secs(1), first.holds()).await;
        assert!(waits.is_err(), "etcdctl {theirs:?} holds what we hold");
        ours.release().await.expect("it was held");
        let key = first.holds().await;
        assert!(key.starts_with("job/"), "{key}");
        assert!(wish().at_once().await.is_err_and(|error| error.is_busy()), "two hold it");
        let next = tokio::spawn(wish().into_future());
        tokio::time::sleep(Duration::from_millis(300)).await;
        assert!(!next.is_finished(), "we hold what etcdctl {theirs:?} holds");
        let lines = althing.lines().await.expect("an answer");
        assert!(lines.iter().any(|line| line.name() == "job"), "{lines:?}");
        first.end();
        let next = timeout(TEST_TIMEOUT, next).await.expect("our turn comes").expect("no panic");
        next.expect("it is free").release().await.expect("it was held");
    }
}

/// An entry that ends by itself hangs on a lease, and is written again long before that one ends.
#[tokio::test(flavor = "multi_thread")]
async fn an_entry_has_one_lease_however_often_it_is_written() {
    let Some(etcd) = Etcd::start() else { return };
    let kv = etcd.connect().await.kv();
    let leases = || etcd.run(&["lease", "list"]).lines().skip(1).count();
    for value in ["a", "b", "c"] {
        let write = Write::put("key", value).for_only(Duration::from_secs(3600));
        kv.write(write.clone()).await.expect("it is written");
        assert_eq!(kv.write(write.if_absent()).await.expect("an answer"), None);
        assert_eq!(leases(), 1);
    }
    assert_eq!(etcd.run(&["get", "key", "--print-value-only"]), "c\n");
    kv.put("key", "for ever").await.expect("it is written");
    assert_eq!(leases(), 0);
    assert!(kv.get("key").await.expect("an answer").is_some(), "it went with its old lease");
}

/// etcd remembers deleted keys, and goes over all of them with each look at a line.
#[tokio::test(flavor = "multi_thread")]
async fn a_lock_has_one_key_however_often_it_is_taken() {
    let Some(etcd) = Etcd::start() else { return };
    let althing = etcd.connect().await;
    let mut keys = BTreeSet::new();
    for round in 0..8 {
        let guard = althing.lock("job").acquire().await.expect("it is free");
        let refused = althing.lock("job").acquire().at_once().await;
        assert!(refused.is_err_and(|error| error.is_busy()));
        keys.insert(guard.key());
        if round % 2 == 0 {
            guard.release().await.expect("it was held");
        }
    }
    // One that is dropped is given back while the next one already waits.
    assert!(keys.len() <= 3, "{keys:?}");
}

/// Their places are under the same beginning, and there is a new one all the time.
#[tokio::test(flavor = "multi_thread")]
async fn a_free_lock_is_had_at_once_beside_names_that_begin_alike() {
    let Some(etcd) = Etcd::start() else { return };
    let mut others = JoinSet::new();
    for number in 0..32 {
        let lock = etcd.connect().await.lock(&format!("job/{number}"));
        others.spawn(async move {
            loop {
                let guard = lock.acquire().await.expect("it is free");
                guard.release().await.expect("it was held");
            }
        });
    }
    let lock = etcd.connect().await.lock("job");
    for _ in 0..10 {
        let taken = timeout(TEST_TIMEOUT / 4, lock.try_acquire()).await.expect("an answer");
        taken.expect("an answer").expect("nobody has it").release().await.expect("it was held");
    }
    others.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn however_many_wait_there_is_one_stream_of_watches() {
    const WAITING: usize = 20;
    let Some(etcd) = Etcd::start() else { return };
    etcd.connect().await;
    // A member that is slow to answer is not to be taken for a dead one, which costs its stream.
    let patient = format!("{}?timeout_ms=600000", etcd.deployment.url());
    let althing = Althing::connect(&patient).await.expect("they are there");
    let guard = althing.lock("job").acquire().await.expect("it is free");
    let mut waiting = JoinSet::new();
    for _ in 0..WAITING {
        let wish = althing.lock("job").acquire();
        waiting.spawn(async move { wish.await?.release().await });
    }
    let start = Instant::now();
    while etcd.metric("etcd_debugging_mvcc_watcher_total") < WAITING {
        assert!(start.elapsed() < TEST_TIMEOUT, "not all of them wait");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(etcd.metric("etcd_debugging_mvcc_watch_stream_total"), 1);
    guard.release().await.expect("it was held");
    let all = timeout(TEST_TIMEOUT, waiting.join_all()).await.expect("their turn comes");
    assert!(all.iter().all(Result::is_ok), "{all:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_needs_the_right_password() {
    let Some(etcd) = Etcd::start() else { return };
    etcd.connect().await;
    etcd.run(&["user", "add", "root:secret"]);
    etcd.run(&["user", "grant-role", "root", "root"]);
    etcd.run(&["auth", "enable"]);
    let as_user = |user: &str| etcd.deployment.url().replace("://", &format!("://{user}"));
    for stranger in ["", "root:wrong@", "nobody:secret@"] {
        let refused = match Althing::connect(&as_user(stranger)).await {
            Ok(althing) => althing.lock("job").acquire().await.map(|_| ()),
            Err(error) => Err(error),
        };
        let refused = refused.expect_err(stranger);
        assert_eq!(refused.kind(), ErrorKind::Denied, "{refused}");
        assert!(!format!("{refused:?}").contains("wrong"), "a password is shown");
    }
    let althing = Althing::connect(&as_user("root:secret@")).await.expect("the right password");
    let guard = althing.lock("job").acquire().await.expect("it is free");
    let next = tokio::spawn(althing.lock("job").acquire().into_future());
    tokio::time::sleep(Duration::from_millis(300)).await;
    guard.release().await.expect("it was held");
    let next = timeout(TEST_TIMEOUT, next).await.expect("its turn comes").expect("no panic");
    next.expect("it is free").release().await.expect("it was held");

    // Every token that was given out is no good any more, and many learn of it at once.
    for word in ["disable", "enable"] {
        etcd.run(&["--user", "root:secret", "auth", word]);
    }
    let wish = |number: u32| {
        let lock = althing.lock(&format!("job-{number}"));
        async move { lock.acquire().await?.release().await }
    };
    for held in (0..32).map(wish).collect::<JoinSet<_>>().join_all().await {
        held.expect("it signs in again");
    }
}

/// A certificate that signs itself, for a server and a client on loopback, and its key.
fn certificate(folder: &Path) -> Option<(String, String)> {
    let openssl = servers::tool("openssl", "openssl")?;
    let [certificate, key] =
        ["cert.pem", "key.pem"].map(|name| folder.join(name).display().to_string());
    let made = Command::new(openssl)
        .args(["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1"])
        .args(["-nodes", "-days", "2", "-subj", "/CN=test", "-keyout", &key, "-out", &certificate])
        .args(["-addext", "subjectAltName=IP:127.0.0.1"])
        .args(["-addext", "extendedKeyUsage=serverAuth,clientAuth"])
        .args(["-addext", "basicConstraints=critical,CA:FALSE"])
        .output()
        .expect("it can be started");
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    Some((certificate, key))
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_are_shown_and_looked_at() {
    let Some(program) = servers::tool("etcd", "etcd-server") else { return };
    let folder = tempfile::tempdir().expect("a temporary folder");
    let Some((certificate, key)) = certificate(folder.path()) else { return };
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
    let guard = althing.lock("job").acquire().await.expect("it is free");
    guard.release().await.expect("it was held");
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
