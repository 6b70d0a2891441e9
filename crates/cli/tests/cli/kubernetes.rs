//! Moves a real Kubernetes control plane from etcd to Althing.
//!
//! No kubelet runs. The nodes are only API objects, so pods are scheduled but never started.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use althing_testbed::{Member, Node, clean_command, need, program};
use serde_json::{Value, json};

use crate::support::{Cluster, System, althing, feed, free_port, wait_until};

/// The kinds of objects that are compared before and after the move.
const KINDS: &str = "namespaces,configmaps,nodes,deployments,replicasets,pods,\
                     serviceaccounts,services,clusterroles";
const CONFIG_MAPS: usize = 20;

/// The programs and files of a control plane.
struct ControlPlane {
    programs: PathBuf,
    folder: PathBuf,
    port: u16,
}

impl ControlPlane {
    fn new(programs: &Path, folder: &Path) -> Self {
        let port = free_port();
        let key = rcgen::KeyPair::generate().expect("a key");
        let server = format!("https://127.0.0.1:{port}");
        let config = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{
                "name": "test",
                "cluster": { "server": server, "certificate-authority": "tls/apiserver.crt" },
            }],
            "users": [{ "name": "admin", "user": { "token": "test" } }],
            "contexts": [{ "name": "test", "context": { "cluster": "test", "user": "admin" } }],
            "current-context": "test",
        });
        for (name, text) in [
            ("accounts.key", key.serialize_pem()),
            ("accounts.pub", key.public_key_pem()),
            ("tokens.csv", "test,admin,1,system:masters\n".to_owned()),
            ("kubeconfig", config.to_string()),
        ] {
            fs::write(folder.join(name), text).expect("the folder is writable");
        }
        Self { programs: programs.to_owned(), folder: folder.to_owned(), port }
    }

    fn command(&self, program: &str, arguments: &[&str]) -> Command {
        let mut command = clean_command(self.programs.join(program));
        command.current_dir(&self.folder).env_clear().env("HOME", &self.folder).args(arguments);
        command
    }

    fn start(&self, program: &str, arguments: &[&str]) -> Node {
        let command = self.command(program, arguments);
        let mut node = Node::new(&self.folder, program, String::new(), command);
        node.start();
        node
    }

    /// Starts the API server on the store at `endpoints`, and waits until it is ready.
    fn start_api_server(&self, endpoints: &str) -> Node {
        let urls: Vec<_> = endpoints.split(',').map(|it| format!("http://{it}")).collect();
        let arguments = [
            &format!("--etcd-servers={}", urls.join(",")),
            &format!("--secure-port={}", self.port),
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            // The other reconcilers reject a loopback address.
            "--endpoint-reconciler-type=none",
            "--cert-dir=tls",
            "--token-auth-file=tokens.csv",
            "--authorization-mode=RBAC",
            "--service-account-issuer=test",
            "--service-account-key-file=accounts.pub",
            "--service-account-signing-key-file=accounts.key",
            "--service-cluster-ip-range=10.0.0.0/24",
        ];
        let server = self.start("kube-apiserver", &arguments);
        poll("the API server is ready", || {
            self.kubectl(&["get", "--raw=/readyz"], "").status.success()
        });
        server
    }

    fn start_controllers_and_scheduler(&self) -> [Node; 2] {
        let shared = ["--kubeconfig=kubeconfig", "--secure-port=0", "--leader-elect=false"];
        // The node controllers would evict the pods of nodes without a kubelet.
        let controllers = ["--controllers=deployment,replicaset,serviceaccount"];
        [
            self.start("kube-controller-manager", &[&shared[..], &controllers].concat()),
            self.start("kube-scheduler", &shared),
        ]
    }

    fn kubectl(&self, arguments: &[&str], input: &str) -> Output {
        let mut command = self.command("kubectl", &["--kubeconfig=kubeconfig"]);
        feed(command.arg("--request-timeout=20s").args(arguments), input.as_bytes())
    }

    /// Returns all objects of these kinds by kind, namespace and name.
    fn list(&self, kinds: &str) -> BTreeMap<String, Value> {
        let mut output = None;
        poll(&format!("{kinds} are listed"), || {
            let listed = self.kubectl(&["get", kinds, "--all-namespaces", "--output=json"], "");
            output.insert(listed).status.success()
        });
        let list: Value = serde_json::from_slice(&output.expect("a list").stdout).expect("JSON");
        let entry = |object: &Value| {
            let kind = &object["kind"];
            let about = &object["metadata"];
            (format!("{kind} {} {}", about["namespace"], about["name"]), object.clone())
        };
        list["items"].as_array().expect("items").iter().map(entry).collect()
    }

    /// Scales the deployment, and waits until all its pods are assigned to nodes.
    fn scale(&self, replicas: usize) {
        let scale = ["scale", "-n=shop", "deployment/web", &format!("--replicas={replicas}")];
        poll("the deployment is scaled", || self.kubectl(&scale, "").status.success());
        poll(&format!("{replicas} pods are scheduled"), || {
            let pods = self.list("pods");
            // The controller replaces a pod whose creation had an unknown outcome. Without a
            // kubelet, the surplus pod is never removed.
            let kept = pods.values().filter(|pod| pod["metadata"]["deletionTimestamp"].is_null());
            kept.filter(|pod| pod["spec"]["nodeName"].is_string()).count() == replicas
        });
    }
}

/// Like [`wait_until`], with longer pauses, because each run of kubectl costs much CPU time.
fn poll(what: &str, mut is_so: impl FnMut() -> bool) {
    wait_until(what, || {
        let is_so = is_so();
        if !is_so {
            std::thread::sleep(Duration::from_millis(500));
        }
        is_so
    });
}

fn initial_objects() -> Value {
    let resources = json!({ "cpu": "4", "memory": "8Gi", "pods": "100" });
    let namespace =
        json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "shop" } });
    let nodes = (0..3).map(|number| {
        json!({
            "apiVersion": "v1",
            "kind": "Node",
            "metadata": { "name": format!("node-{number}") },
            "status": { "capacity": resources, "allocatable": resources },
        })
    });
    let config_maps = (0..CONFIG_MAPS).map(|number| {
        json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": { "namespace": "shop", "name": format!("settings-{number}") },
            "data": { "text": "x".repeat(number * 2000) },
        })
    });
    let labels = json!({ "app": "web" });
    let pod = json!({
        "containers": [{ "name": "web", "image": "web" }],
        // A node without a kubelet keeps its not-ready taint.
        "tolerations": [{ "operator": "Exists" }],
    });
    let deployment = json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": { "namespace": "shop", "name": "web" },
        "spec": {
            "selector": { "matchLabels": labels },
            "template": { "metadata": { "labels": labels }, "spec": pod },
        },
    });
    let items: Vec<Value> =
        [namespace, deployment].into_iter().chain(nodes).chain(config_maps).collect();
    json!({ "apiVersion": "v1", "kind": "List", "items": items })
}

/// Runs the control plane on etcd and saves a snapshot. Returns the objects in the snapshot.
fn run_on_etcd(plane: &ControlPlane, etcd: &Path, snapshot: &Path) -> BTreeMap<String, Value> {
    let members = Member::numbered(1, &plane.folder);
    let mut store = members[0].node(members[0].etcd_command(etcd, &members, "http"));
    store.start();
    let _server = plane.start_api_server(store.address());
    let controllers = plane.start_controllers_and_scheduler();
    let created = plane.kubectl(&["create", "--filename=-"], &initial_objects().to_string());
    assert!(created.status.success(), "{created:?}");
    plane.scale(3);
    drop(controllers);

    let mut objects = plane.list(KINDS);
    // The last write of a killed controller may still arrive.
    poll("no object changes during the snapshot", || {
        let mut save = clean_command(etcd.with_file_name("etcdctl"));
        save.args(["--endpoints", store.address(), "snapshot", "save"]).arg(snapshot);
        let saved = save.output().expect("etcdctl starts");
        assert!(saved.status.success(), "{saved:?}");
        std::mem::replace(&mut objects, plane.list(KINDS)) == objects
    });
    objects
}

#[test]
#[ignore = "needs kubernetes"]
fn the_api_server_accepts_the_job_that_runs_workers() {
    let server = need("kubernetes").path("kube-apiserver");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let plane = ControlPlane::new(server.parent().expect("a folder"), folder.path());
    let store = System::althing();
    let _server = plane.start_api_server(&store.endpoint);
    let name = "A_long.name-".repeat(5);
    let prints = |line: &str| store.prints(&Vec::from_iter(line.split(' ')));
    prints(&format!("run {name} --detach --cores 3 --gpus 1 --memory 1G -- echo ::: a"));
    let manifest = prints(&format!(
        "job kubernetes {name} --image tools:1 --workers 7 -j 2 --limits ephemeral-storage=9Gi \
         --tolerate gpu=true:NoSchedule --tolerate spot --volume data:/data:ro \
         --volume /srv:/srv --volume configmap/tool:/etc/tool --volume secret/keys:/keys"
    ));
    poll("the namespace exists", || {
        plane.kubectl(&["get", "namespace", "default"], "").status.success()
    });
    let applied = plane.kubectl(&["apply", "--validate=strict", "-f-", "-ojson"], &manifest);
    assert!(applied.status.success(), "{applied:?}");
    let job: Value = serde_json::from_slice(&applied.stdout).expect("JSON");
    let pod = &job["spec"]["template"]["spec"];
    let container = &pod["containers"][0];
    let mount = json!({ "name": "volume-1", "mountPath": "/data", "readOnly": true });
    assert_eq!(container["volumeMounts"][0], mount);
    assert_eq!(pod["volumes"][0]["persistentVolumeClaim"]["claimName"], "data");
    assert_eq!(pod["tolerations"][1], json!({ "key": "spot", "operator": "Exists" }));
    let limits = json!({ "memory": "2176Mi", "nvidia.com/gpu": "2", "ephemeral-storage": "9Gi" });
    assert_eq!(container["resources"], json!({ "requests": { "cpu": "6" }, "limits": limits }));
    assert_eq!(job["spec"]["parallelism"], 7);

    // This process takes the place of a pod.
    let words = container["command"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let mut pod = althing();
    pod.args(words.skip(1)).env("ALTHING_ENGINE", format!("etcd://{}", store.endpoint));
    let ended = feed(pod.envs([("ALTHING_CORES", "6"), ("CUDA_VISIBLE_DEVICES", "0,1")]), b"");
    assert_eq!((ended.status.code(), &*prints(&format!("job results {name}"))), (Some(0), "a\n"));
}

#[tokio::test]
#[ignore = "needs etcd-3.5, kubernetes"]
async fn kubernetes_moves_from_etcd_to_althing_and_survives_the_loss_of_the_leader() {
    let etcd = program("etcd-3.5");
    let server = need("kubernetes").path("kube-apiserver");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let plane = ControlPlane::new(server.parent().expect("a folder"), folder.path());
    let snapshot = folder.path().join("etcd.db");
    let before = run_on_etcd(&plane, &etcd, &snapshot);
    assert_eq!(before.keys().filter(|name| name.contains("settings-")).count(), CONFIG_MAPS);

    let mut cluster = Cluster::plan(3, &[]);
    for server in &mut cluster.servers {
        let mut import = althing();
        import.arg("server").arg("import").arg(&snapshot).args(&server.arguments()[1..]);
        let imported = import.output().expect("the binary starts");
        assert!(imported.status.success(), "{imported:?}");
        server.start();
    }
    cluster.wait_for_leader().await;
    let _server = plane.start_api_server(&cluster.endpoints());
    let after = plane.list(KINDS);
    for (name, object) in &before {
        assert!(object["metadata"]["resourceVersion"].is_string(), "{name}");
        assert_eq!(after.get(name), Some(object), "{name}");
    }

    let _controllers = plane.start_controllers_and_scheduler();
    plane.scale(6);
    let leader = cluster.wait_for_leader().await;
    cluster.servers[leader].kill();
    plane.scale(10);
}
