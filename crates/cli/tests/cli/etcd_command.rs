//! `althing server etcd` with the settings that Debian, kubeadm and etcdctl really write.

use std::ffi::OsStr;
use std::fs;
use std::io::Read as _;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Command, Stdio};

use althing_testbed::{Member, Node, clean_command, need, program};
use tempfile::TempDir;

use crate::support::{Process, TEST_TIMEOUT, althing, free_port, http_get, wait_until};

/// The machine's address inside a [`Sandbox`].
const SANDBOX_IP: &str = "192.0.2.10";

/// Private network and mount namespaces with an empty `/etc` and `/var/lib/etcd`, so that fixed
/// ports and paths do not touch the machine.
struct Sandbox {
    holder: Process,
    folder: TempDir,
}

impl Sandbox {
    fn new() -> Self {
        need("namespaces").assert_declared();
        let ip = program("ip");
        let script = format!(
            "\"$0\" link set lo up && \"$0\" address add {SANDBOX_IP}/32 dev lo && \
             {{ mount -t tmpfs none /var/lib/etcd || mount -t tmpfs none /var/lib; }} && \
             mount -t tmpfs none /etc && echo && exec cat"
        );
        let mut command = clean_command("unshare");
        command.args(["--map-root-user", "--net", "--mount", "sh", "-c", &script]).arg(ip);
        let mut holder = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let mut output = holder.stdout.take().expect("it is piped");
        output.read_exact(&mut [0]).expect("the machine allows user namespaces");
        Self { holder, folder: tempfile::tempdir().expect("a temporary folder") }
    }

    fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = clean_command("nsenter");
        command.args(["--preserve-credentials", "--user", "--net", "--mount", "--target"]);
        command.arg(self.holder.id().to_string()).arg(program);
        command
    }

    /// Returns a command that runs Althing under the name `etcd`.
    fn etcd(&self) -> Command {
        let link = self.folder.path().join("etcd");
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_althing"), &link).expect("a new link");
        self.command(link)
    }
}

/// Starts a server and waits for its notification, as systemd does with `Type=notify`.
fn start(folder: &Path, mut command: Command) -> Node {
    let name = format!("server-{}", free_port());
    let socket = UnixDatagram::bind(folder.join(&name)).expect("a new socket");
    socket.set_read_timeout(Some(TEST_TIMEOUT)).expect("the timeout is valid");
    command.env("NOTIFY_SOCKET", folder.join(&name));
    let mut node = Node::new(folder, &name, String::new(), command);
    node.start();
    let mut message = [0; 64];
    let size = socket.recv(&mut message).expect("the server notifies");
    assert_eq!(message[..size].trim_ascii_end(), b"READY=1");
    node
}

/// Runs a command with more arguments. Returns its output, or its errors if it fails.
fn run(mut command: Command, arguments: &str) -> Result<String, String> {
    let output = command.args(arguments.split_whitespace()).output().expect("the program starts");
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// Returns `althing server etcd` with the data folder and the URLs of `member`, and more `flags`.
fn althing_etcd(member: &Member, flags: &str) -> Command {
    let mut command = althing();
    command.args(["etcd", "--data-dir"]).arg(&member.data);
    command.arg(format!("--listen-client-urls=http://localhost:{}", member.client));
    command.arg(format!("--listen-peer-urls=http://127.0.0.1:{}", member.peer));
    command.args(flags.split_whitespace());
    command
}

/// Parses `NAME=value` or `NAME="value"`.
fn assignment(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.split_once('=').filter(|_| !line.starts_with('#'))?;
    Some((name, value.trim_matches('"')))
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs etcd, etcd-3.5, etcdctl, ip, namespaces"]
fn debians_unit_starts_althing() {
    let etcdctl = program("etcdctl");
    for program in [program("etcd"), program("etcd-3.5")] {
        let program = program.canonicalize().expect("the program exists");
        let root = program.ancestors().nth(3).expect("the program is in usr/bin");
        let read = |path: &str| fs::read_to_string(root.join(path));
        let unit = read("usr/lib/systemd/system/etcd.service");
        let unit = unit.or_else(|_| read("lib/systemd/system/etcd.service"));
        let unit = unit.expect("etcd is from a Debian package");
        let sandbox = Sandbox::new();
        let unit = unit.replace("%H", "host1").replace("%p", "etcd");
        let values = |key| unit.lines().filter_map(assignment).filter(move |it| it.0 == key);
        let value = |key| values(key).next().expect(key).1;
        assert_eq!((value("Type"), value("ExecStart")), ("notify", "/usr/bin/etcd $DAEMON_ARGS"));
        let file =
            read(value("EnvironmentFile").trim_start_matches(['-', '/'])).unwrap_or_default();
        let lines = values("Environment").map(|it| it.1).chain(file.lines());
        let mut server = sandbox.etcd();
        for (name, value) in lines.filter_map(assignment) {
            match name {
                "DAEMON_ARGS" => server.args(value.split_whitespace()),
                _ => server.env(name, value),
            };
        }
        let _server = start(sandbox.folder.path(), server);
        assert_eq!(run(sandbox.command(&etcdctl), "put a b").as_deref(), Ok("OK\n"));
        let members = run(sandbox.command(&etcdctl), "member list").expect("the list");
        assert!(
            members.contains("host1, http://localhost:2380, http://localhost:2379"),
            "{members}"
        );
        run(sandbox.command("ls"), "/var/lib/etcd/default/member/althing/identity")
            .expect("the data is there");
    }
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs curl, etcdctl, ip, kubernetes, namespaces"]
fn kubeadms_static_pod_starts_althing() {
    let kubeadm = need("kubernetes").path("kubeadm");
    let etcdctl = program("etcdctl");
    let curl = program("curl");
    let sandbox = Sandbox::new();
    let config = sandbox.folder.path().join("kubeadm.yaml");
    let text = format!(
        "apiVersion: kubeadm.k8s.io/v1beta4\nkind: InitConfiguration\n\
         localAPIEndpoint: {{advertiseAddress: {SANDBOX_IP}}}\n\
         nodeRegistration: {{name: cp1, criSocket: 'unix:///nonexistent'}}\n---\n\
         apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\n\
         kubernetesVersion: v1.34.0\n"
    );
    fs::write(&config, text).expect("the folder is writable");
    let certificates = ["etcd-ca", "etcd-server", "etcd-peer", "apiserver-etcd-client"];
    for phase in certificates.map(|it| format!("certs {it}")).iter().chain([&"etcd local".into()]) {
        let arguments = format!("init phase {phase} --config {}", config.display());
        run(sandbox.command(&kubeadm), &arguments).expect(phase);
    }
    let pod = run(sandbox.command("cat"), "/etc/kubernetes/manifests/etcd.yaml").expect("a pod");
    let pod = &yaml_rust2::YamlLoader::load_from_str(&pod).expect("it is YAML")[0];
    let container = &pod["spec"]["containers"][0];
    let words = container["command"].as_vec().expect("a list");
    let mut server = sandbox.etcd();
    server.args(words[1..].iter().map(|word| word.as_str().expect("a string")));
    let server = start(sandbox.folder.path(), server);

    let pki = "/etc/kubernetes/pki";
    let login =
        format!("--cert {pki}/apiserver-etcd-client.crt --key {pki}/apiserver-etcd-client.key");
    for host in ["127.0.0.1", SANDBOX_IP] {
        let put = format!("--endpoints https://{host}:2379 --cacert {pki}/etcd/ca.crt put a b");
        assert_eq!(
            run(sandbox.command(&etcdctl), &format!("{login} {put}")).as_deref(),
            Ok("OK\n")
        );
    }
    let get = |url: &str| run(sandbox.command(&curl), &format!("-fsS --noproxy * {url}"));
    let version = format!("--cacert {pki}/etcd/ca.crt https://127.0.0.1:2379/version");
    get(&format!("{login} {version}")).expect("a client with a certificate is served");
    get(&version).expect_err("a client needs a certificate");
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
        let path = container[probe]["httpGet"]["path"].as_str().expect("a path");
        get(&format!("http://127.0.0.1:2381{path}")).expect(probe);
    }
    assert!(server.log().contains("no effect: --feature-gates, --snapshot-count\n"));
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs etcdctl"]
fn a_member_joins_with_what_etcdctl_prints_and_restarts_with_any_initial_flags() {
    let etcdctl = program("etcdctl");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let members = Member::numbered(2, folder.path());
    let folder = folder.path();
    let etcdctl = |at: usize, arguments: &str| {
        run(clean_command(&etcdctl), &format!("--endpoints {} {arguments}", members[at].endpoint()))
    };
    let peer = |at: usize| format!("http://127.0.0.1:{}", members[at].peer);
    // The second member reaches the first at its second listener.
    let flags = format!(
        "--name n1 --initial-cluster-token t --election-timeout 500 \
         --listen-peer-urls http://127.0.0.1:{},{url} --initial-advertise-peer-urls {url}",
        free_port(),
        url = peer(0)
    );
    let first = start(folder, althing_etcd(&members[0], &flags));
    etcdctl(0, "put a b").expect("the put succeeds");
    let printed = etcdctl(0, &format!("member add n2 --peer-urls {}", peer(1))).expect("added");
    let mut joining = althing_etcd(&members[1], "");
    joining.envs(printed.lines().filter_map(assignment));
    let second = start(folder, joining);
    let has_data = || etcdctl(1, "get a").as_deref() == Ok("a\nb\n");
    wait_until("the new member has the data", has_data);
    drop((first, second));

    let mut mistaken = althing_etcd(&members[0], "--name n1 --initial-cluster-state existing");
    mistaken.args(["--initial-cluster", "x=http://127.0.0.1:1", "--election-timeout=500"]);
    let mut first = members[0].node(mistaken);
    first.start();
    let _second = start(folder, althing_etcd(&members[1], "--name n2"));
    wait_until("both members form a quorum again", has_data);
    let list = etcdctl(1, "member list").expect("the list");
    assert!((0..2).all(|at| list.contains(&format!("n{}, {}", at + 1, peer(at)))), "{list}");
}

#[test]
fn etcds_folder_is_refused_until_althings_data_is_beside_it() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let members = Member::numbered(2, folder.path());
    let folder = folder.path();
    let source = &members[0];
    let target = &members[1];
    let data = target.data.display();
    fs::create_dir_all(target.data.join("member/wal")).expect("a folder");
    let serve = format!("serve --name a --data {data} --listen-client 127.0.0.1:0");
    let serve = format!("{serve} --listen-peer 127.0.0.1:{}", target.peer);
    for refused in [run(althing(), &serve), run(althing_etcd(target, "--name a"), "")] {
        let error = refused.expect_err("the folder is etcd's");
        assert!(
            error.contains(&format!("althing server import {data} --data {data} --name a ")),
            "{error}"
        );
    }
    assert_eq!(fs::read_dir(&target.data).expect("it exists").count(), 1, "it is untouched");

    let mut command = althing();
    command.args(["serve", "--listen-peer", &format!("127.0.0.1:{}", source.peer), "--data"]);
    let listeners = format!("127.0.0.1:{},{}", free_port(), source.endpoint());
    command.arg(&source.data).args(["--listen-client", &listeners]);
    let _source = start(folder, command);
    let at = |member: &Member, arguments: &str| {
        run(althing(), &format!("--endpoints {} {arguments}", member.endpoint())).expect(arguments)
    };
    let backup = folder.join("backup").display().to_string();
    at(source, "kv put key kept");
    at(source, &format!("server snapshot save {backup}"));
    fs::remove_dir_all(&target.data).expect("the test owns it");
    at(source, &format!("server snapshot restore {backup} --data {data} --cluster-token other"));
    let stale = "--name a --initial-cluster-state existing --initial-cluster b=http://127.0.0.1:1";
    let _target = start(folder, althing_etcd(target, stale));
    assert!(at(target, "kv get key").contains("kept"));
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs curl"]
fn tls_follows_the_scheme_and_etcds_restrictions() {
    let curl = program("curl");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let member = Member::new("n1", folder.path());
    let pki = folder.path().display();
    for kind in ["authority", "node n1", "client root"] {
        run(althing(), &format!("server certificate {kind} --folder {pki}")).expect(kind);
    }
    let secure = format!("https://localhost:{}", free_port());
    let plain = member.endpoint();
    let start_with = |flags: &str| {
        let flags = format!(
            "--listen-client-urls {secure},http://{plain} --cert-file {pki}/n1.crt \
             --key-file {pki}/n1.key --trusted-ca-file {pki}/ca.crt {flags}"
        );
        start(folder.path(), althing_etcd(&member, &flags))
    };
    let login = format!("--cacert {pki}/ca.crt --cert {pki}/root.crt --key {pki}/root.key");
    let post = |options: &str, path: &str, body: &str| {
        let arguments = format!("-fsS --noproxy * {login} {options} -d {body} {secure}/v3/{path}");
        run(clean_command(&curl), &arguments)
    };
    let get = |options| post(options, "kv/range", r#"{"key":"YQ=="}"#);

    let server = start_with("--client-cert-auth --tls-min-version TLS1.3");
    assert_eq!(http_get(member.client, "/readyz").map(|it| it.0), Some(200));
    post("", "auth/user/add", r#"{"name":"root","options":{"no_password":true}}"#).expect("added");
    post("", "auth/role/add", r#"{"name":"root"}"#).expect("added");
    post("", "auth/user/grant", r#"{"user":"root","role":"root"}"#).expect("granted");
    post("", "auth/enable", "{}").expect("enabled");
    get("").expect("the certificate names the user");
    get("--tls-max 1.2").expect_err("TLS 1.2 is off");
    drop(server);

    let _server = start_with("--cipher-suites TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305");
    let status =
        |suite| post(&format!("--tls-max 1.2 --ciphers {suite}"), "kv/range", r#"{"key":"YQ=="}"#);
    let error = status("ECDHE-ECDSA-CHACHA20-POLY1305").expect_err("the certificate is no user");
    assert!(error.contains("returned error: 4"), "{error}");
    let error = status("ECDHE-ECDSA-AES128-GCM-SHA256").expect_err("the suite is not listed");
    assert!(error.contains("handshake"), "{error}");
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs curl, etcd-3.7"]
fn unix_sockets_and_https_metrics_work_as_in_etcd() {
    let etcd = program("etcd-3.7");
    let etcdctl = need("etcd-3.7").path("etcdctl");
    let curl = program("curl");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let inside = |program: &Path, arguments: &str| {
        let mut command = clean_command(program);
        command.current_dir(&folder).args(arguments.split_whitespace());
        command
    };
    let ours = Path::new(env!("CARGO_BIN_EXE_althing"));
    for kind in ["authority", "node n1", "client app"] {
        run(inside(ours, "server certificate"), &format!("{kind} --folder .")).expect(kind);
    }
    let absolute = folder.path().join("etcd.sock");
    let plain = format!("unix://{}", absolute.display());
    let metrics = free_port();
    let flags = |member: &Member| {
        format!(
            "--data-dir {} --listen-peer-urls http://{} --advertise-client-urls {plain} \
             --listen-client-urls {plain},unixs://localhost:1 --cert-file n1.crt --key-file n1.key \
             --listen-metrics-urls https://127.0.0.1:{metrics},unix://metrics:1 \
             --trusted-ca-file ca.crt --client-cert-auth",
            member.data.display(),
            member.peer_address()
        )
    };
    let login = "--cacert ca.crt --cert app.crt --key app.key";
    let get = |arguments: &str| run(inside(&curl, "-fsS --noproxy *"), arguments);
    // Each server is killed, so the next one finds its files.
    for (program, word) in [(&*etcd, ""), (ours, "etcd"), (ours, "etcd")] {
        let command = |member| inside(program, &format!("{word} {}", flags(&member)));
        let _server = start(folder.path(), command(Member::new("n1", folder.path())));
        if program == ours {
            let error =
                run(command(Member::new("n2", folder.path())), "").expect_err("it is in use");
            assert!(error.contains("stop the process that uses this file"), "{error}");
        }
        run(inside(&etcdctl, "put a b --endpoints"), &plain).expect("no TLS");
        let value = run(inside(&etcdctl, "get a --endpoints unixs://localhost:1"), login);
        assert_eq!(value.as_deref(), Ok("a\nb\n"));
        let url = format!("https://127.0.0.1:{metrics}/metrics");
        wait_until("the metrics are served", || {
            get(&format!("{login} {url}")).is_ok_and(|it| it.contains("etcd_server_has_leader 1"))
        });
        get(&format!("--cacert ca.crt {url}")).expect_err("a client needs a certificate");
        get("--unix-socket metrics:1 http://localhost/health").expect("no TLS");
    }
    fs::remove_file(&absolute).and_then(|()| fs::write(&absolute, "data")).expect("writable");
    let member = Member::new("n1", folder.path());
    for words in ["etcd --check", "etcd"] {
        assert!(
            run(inside(ours, words), &flags(&member)).is_err_and(|it| it.contains("not a socket"))
        );
    }
    assert_eq!(fs::read_to_string(&absolute).expect("it stays"), "data");
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs curl, openssl"]
fn a_certificate_that_etcd_accepts_is_accepted_or_explained() {
    let curl = program("curl");
    let openssl = program("openssl");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let inside = |mut command: Command, arguments: &str| {
        command.current_dir(&folder);
        run(command, arguments)
    };
    let key = |name: &str| {
        format!("-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key -subj /CN=a")
    };
    let name = "subjectAltName=IP:127.0.0.1";
    fs::write(folder.path().join("name"), name).expect("writable");
    fs::write(folder.path().join("any"), format!("{name}\nextendedKeyUsage=anyExtendedKeyUsage"))
        .expect("writable");
    let openssl = |words: &str| inside(clean_command(&openssl), words).expect(words);
    openssl(&format!("req -x509 {} -out ca.crt -addext {name}", key("ca")));
    let member = Member::new("n1", folder.path());
    let url = format!("https://{}", member.endpoint());
    let pki = folder.path().display();
    let files = |port: &str, name: &str| {
        let own = format!("{pki}/{name}");
        let ca = format!("{pki}/ca.crt");
        format!(
            "--{port}cert-file {own}.crt --{port}key-file {own}.key --{port}trusted-ca-file {ca}"
        )
    };
    let flags = format!("--listen-client-urls {url} {}", files("", "ca"));
    let server = start(folder.path(), althing_etcd(&member, &flags));
    let login = |name: &str| format!("--cacert ca.crt --cert {name}.crt --key {name}.key");
    let get = |name: &str| {
        inside(clean_command(&curl), &format!("-fsS --noproxy * {} {url}/version", login(name)))
    };
    let check = |name: &str, host: &str| {
        let own = format!("https://{host}:1");
        let other = "b=https://127.0.0.1:2";
        let cluster =
            format!("--name a --listen-peer-urls {own} --initial-cluster a={own},{other}");
        inside(althing(), &format!("etcd --check {cluster} {}", files("peer-", name)))
    };
    get("ca").expect("the CA file has it");
    let import =
        |name| inside(althing(), &format!("server import {url} --dry-run {}", login(name)));
    let summary = import("ca").expect("the command accepts it too");
    let bytes = summary.lines().find_map(|line| line.strip_prefix("bytes\t")?.parse::<u64>().ok());
    assert!(bytes > Some(0), "{summary}");
    // OpenSSL 3.2 and later write version 1 only on request.
    let version_1 = |flag| {
        let words = format!("req -x509 {flag} -config /dev/null {} -out old.crt", key("old"));
        inside(clean_command("openssl"), &words)
    };
    version_1("-x509v1").or_else(|_| version_1("")).expect("a certificate");
    assert!(import("old").is_err_and(|it| it.contains("--cert needs X.509 version 3")));
    check("ca", "127.0.0.1").expect("members can share it");
    assert!(check("ca", "127.0.0.2").is_err_and(|it| it.contains("for another host")));
    // After an import, the members dial the addresses of the data folder.
    let stored = "--name a --data a.etcd --initial-cluster a=127.0.0.2:1,b=127.0.0.1:2";
    inside(althing(), &format!("server import {url} {} {stored}", login("ca"))).expect("imported");
    assert!(check("ca", "127.0.0.1").is_err_and(|it| it.contains("for another host")));
    fs::remove_dir_all(folder.path().join("a.etcd")).expect("the test owns it");
    assert!(check("missing", "127.0.0.1").is_err_and(|it| it.contains("cannot read")));
    for (name, options, reason) in
        [("long", "-extfile name -sha512", "SHA-512"), ("any", "-extfile any", "key usage")]
    {
        openssl(&format!("req {} -out request", key(name)));
        openssl(&format!(
            "x509 -req -in request -CA ca.crt -CAkey ca.key -out {name}.crt {options}"
        ));
        get(name).expect_err(name);
        wait_until("the log has the reason", || server.log().contains(reason));
        assert!(check(name, "127.0.0.1").is_err_and(|it| it.contains(reason)), "{name}");
    }
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs curl, etcd-3.5"]
fn a_config_file_means_the_same_to_etcd_and_althing() {
    let etcd = program("etcd-3.5");
    let curl = program("curl");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let pki = folder.path().display();
    for kind in ["authority", "node n1", "client app"] {
        run(althing(), &format!("server certificate {kind} --folder {pki}")).expect(kind);
    }
    let mut ours = althing();
    ours.arg("etcd");
    for mut program in [clean_command(etcd), ours] {
        let member = Member::new("n1", folder.path());
        let client = member.endpoint();
        let peer = member.peer_address();
        let yaml = format!(
            "name: first\nname: repeated\n<<: [{{name: merged}}, {{name: last}}]\n\
             Data-Dir: {}\nquota-backend-bytes: 8.589934592e+09\n\
             listen-client-urls: &url https://{client}\nadvertise-client-urls: *url\n\
             listen-peer-urls: &peer http://{peer}\ninitial-advertise-peer-urls: *peer\n\
             x-tls: &tls\n  trusted-ca-file: {pki}/ca.crt\n  client-cert-auth: yes\n  key-file: x\n\
             client-transport-security:\n  <<: *tls\n  cert-file: {pki}/n1.crt\n  \
             key-file: {pki}/n1.key\n",
            member.data.display(),
        );
        let file = member.data.with_extension("yml");
        fs::write(&file, yaml).expect("writable");
        program.arg("--config-file").arg(file);
        let mut server = member.node(program);
        server.start();
        let get = |login: &str, path: &str| {
            let options = format!("-fsS --noproxy * --cacert {pki}/ca.crt {login}");
            run(clean_command(&curl), &format!("{options} https://{client}{path}"))
        };
        let login = format!("--cert {pki}/app.crt --key {pki}/app.key");
        wait_until("a client with a certificate is served", || get(&login, "/health").is_ok());
        get("", "/health").expect_err("a client needs a certificate");
        assert!(server.log().contains("merged") && member.data.exists(), "{}", server.log());
    }
}

#[test]
fn a_misspelled_security_variable_stops_serve() {
    let check = |variable: &str| {
        let mut command = althing();
        command.env(format!("ALTHING_{variable}"), "file");
        run(command, "serve --check")
    };
    for variable in ["CLIENT_CA_FILE", "CLINET_CA", "ROOT_PASSWORD", "TLSCERT"] {
        assert!(check(variable).expect_err(variable).contains("security setting"));
    }
    let mut lower_case = althing();
    lower_case.env("althing_client_ca", "file");
    assert!(run(lower_case, "serve --check").expect_err("no effect").contains("client-ca"));
    for variable in ["CACERT", "CERT", "KEY", "PASSWORD", "TOKEN", "URL", "PEER_PORT"] {
        check(variable).expect(variable);
    }
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs etcd, etcd-3.5, etcd-3.7"]
fn every_flag_of_real_etcd_is_known_and_the_version_has_its_form() {
    assert_flags_and_version_of(&["etcd", "etcd-3.5", "etcd-3.7"]);
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs etcd-3.6, soak"]
fn every_flag_of_etcd_3_6_is_known_too() {
    assert_flags_and_version_of(&["etcd-3.6"]);
}

fn assert_flags_and_version_of(etcds: &[&str]) {
    let flags = |help: &str| -> Vec<String> {
        let words = help.lines().filter_map(|line| line.strip_prefix("  --")?.split(' ').next());
        words.map(str::to_owned).collect()
    };
    let known = flags(&run(althing(), "etcd -help").expect("the help"));
    let programs = Vec::from_iter(etcds.iter().copied().map(program));
    for program in &programs {
        let output = clean_command(program).arg("--help").output().expect("etcd starts");
        let mut real = flags(&String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
        assert!(real.len() > 70, "{real:?}");
        real.retain(|flag| !known.contains(flag));
        assert_eq!(real, [""; 0], "{}", program.display());

        let labels = |command| -> Vec<String> {
            let text = run(command, "--version").expect("the version");
            text.lines().filter_map(|line| Some(line.split_once(": ")?.0.to_owned())).collect()
        };
        let mut ours = althing();
        ours.arg("etcd");
        assert_eq!(labels(ours), labels(clean_command(program)));
    }
}
