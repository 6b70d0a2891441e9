"""The life of a release of the chart."""

import base64
import itertools
import json
import re
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from http.client import HTTPException
from typing import Any
from urllib.request import Request, urlopen

from kubernetes import CA, CORE, DOMAIN, Pod, Release, api, create, helm, start_api_server, trust
from sandbox import OPS, CommandError, eventually, run, volume

PASSWORD = "a $ecret: 'word'"
WAITING = "Waiting for a quorum"
TERM = {"matchExpressions": [{"key": "disk", "operator": "Exists"}]}
OPTIONS = {
    "imagePullSecrets": [{"name": "pull"}],
    "quotaBytes": 300_000_000,
    "compaction": {"mode": "revision", "retention": "1000"},
    "env": {"ETCD_MAX_TXN_OPS": "256"},
    "storage": {"size": "1Gi", "class": "fast"},
    "tls": {"serverSecret": "tls", "peerSecret": "tls", "requireClientCertificates": True},
    "rootPasswordSecret": "root",
    "backup": {"claim": "backups", "keep": 2},
    "podSecurityContext": {"runAsUser": 12345},
    "podAnnotations": {"team": "shop"},
    "nodeSelector": {"disk": "fast"},
    "tolerations": [{"operator": "Exists"}],
    "affinity": {
        "nodeAffinity": {
            "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [TERM]}
        }
    },
}


def with_defaults() -> None:
    start_api_server()
    print("first start")
    release = Release("db")
    release.settle()
    assert quota(release) == 512 << 20
    eventually("a put succeeds", lambda: release.etcdctl("put key kept"))

    print("refusals")
    refuses(release, "member remove", replicas=1)
    refuses(release, "replaces no data", restore={"claim": "backups", "file": "a.db"})
    refuses(release, "rootPasswordSecret off", rootPasswordSecret="root")
    refuses(release, "schema", replica=5)
    refuses(release, "needs a count", compaction={"mode": "revision"})
    refuses(release, "quotaBytes", env={"ETCD_QUOTA_BACKEND_BYTES": "1"})

    print("an upgrade while a pod is down")
    report_pods(release, ready=["db-1", "db-2"])
    refuses(release, "db-0 is not ready", podAnnotations={"new": "one"})
    release.upgrade(holdPods=True)
    assert release.spec["updateStrategy"] == {"type": "OnDelete"}
    report_pods(release, ready=["db-0"])
    release.upgrade(holdPods=False)
    assert release.spec["updateStrategy"]["type"] == "RollingUpdate"
    api(f"{CORE}/pods", method="DELETE")

    print("larger volumes")
    api("apis/apps/v1/namespaces/shop/statefulsets/db", method="DELETE")
    release.upgrade(storage={"size": "16Gi"})
    assert "16Gi" in json.dumps(release.spec["volumeClaimTemplates"])

    print("a new installation on the old volumes, of which the first is lost")
    release.stop(0, 1, 2)
    release.lose(0)
    helm("uninstall db")
    release = Release("db")
    release.start(0)
    release.pods[0].await_log(WAITING)
    release.start(1)
    eventually("a member without a quorum is alive", release.pods[1].is_alive)
    assert not release.pods[1].is_ready
    release.settle()
    assert "kept" in read_key(release.pods[0])

    print("the first volume and the record are lost")
    api(f"{CORE}/configmaps/db-origin", method="DELETE")
    release.upgrade()
    release.lose(0)
    release.settle()
    assert "kept" in read_key(release.pods[0])
    assert api(f"{CORE}/configmaps/db-origin").get("immutable")

    print("a restore onto old volumes without the record")
    release.stop(0, 1, 2)
    api(f"{CORE}/configmaps/db-origin", method="DELETE")
    release.upgrade(restore={"claim": "backups", "file": "a.db"})
    release.start(1)
    release.pods[1].await_log("replaces no data")
    release.stop(1)
    release.upgrade(restore={"claim": "", "file": ""})
    release.lose(0)
    release.start(0)
    release.pods[0].await_log(WAITING)


def report_pods(release: Release, ready: list[str]) -> None:
    for name in ready:
        spec = next(it for it in release.pods.values() if it.name == name).spec
        pod = api(f"{CORE}/pods", {"metadata": {"name": name}, "spec": spec})
        pod["status"]["conditions"] = [{"type": "Ready", "status": "True"}]
        api(f"{CORE}/pods/{name}/status", pod, method="PUT")


def read_key(pod: Pod) -> str:
    """Asks the pod itself, because the Service could hide a second cluster."""
    command = ["env", "-u", "ETCDCTL_ENDPOINTS", "etcdctl", "get", "key", "-w", "fields"]
    return eventually(f"{pod.name} answers", lambda: pod.execute(pod.main, command))


def with_all_options() -> None:
    start_api_server()
    create_secrets()
    print("first start")
    release = Release("db", **OPTIONS)
    release.settle()
    assert quota(release) == OPTIONS["quotaBytes"]
    writer = Writer()
    writer.check(release)
    change_members(release, writer)
    writer.stop()
    writer.check_members(release)

    print("backups")
    files = [back_up() for _ in range(3)]
    assert sorted(volume("backups").glob("*/*")) == [volume("backups") / it for it in files[1:]]

    recover_from_one_pod(release, writer)

    print("a wrong password, with which a lower `keep` still makes room")
    create("secrets", "wrong", stringData={"password": "wrong"})
    release.upgrade(rootPasswordSecret="wrong", backup={"claim": "backups", "keep": 1})
    with suppress(CommandError):
        backup_job()()
    assert list(volume("backups").glob("*/*.db")) == [volume("backups") / files[-1]]
    release.lose(2)
    release.start(2)
    release.pods[2].await_log("does not have the password")
    restore(release, writer, files[-1])


def change_members(release: Release, writer: "Writer") -> None:
    print("rolling restart onto IPv6 addresses")
    release.is_ipv6 = True
    for ordinal in [2, 1, 0]:
        release.stop(ordinal)
        release.settle()
    writer.check(release)

    print("growth to five")
    template = release.spec["template"]
    release.upgrade(replicas=5)
    assert release.spec["template"] == template, "growth restarts the pods"
    release.settle()
    writer.check(release)

    print("a lost volume")
    release.lose(0)
    release.settle()
    writer.check(release)

    def has_shrunk() -> bool:
        surplus = [it[0] for it in release.members() if it[2] in ["db-3", "db-4"]]
        for member in surplus:
            release.etcdctl(f"member remove {member}")
        return not surplus

    print("shrinking to three")
    eventually("two members are removed", has_shrunk)
    release.upgrade(replicas=3, shrinkTo=3)
    release.lose(3, 4)
    release.settle()
    writer.check(release)


def recover_from_one_pod(release: Release, writer: "Writer") -> None:
    print("one surviving pod")
    release.lose(0, 2)
    survivor = release.pods[1]
    eventually("it has no quorum", lambda: not survivor.is_ready)
    guide = (OPS.parent / "docs/guides/server/containers.md").read_text()
    (save,) = re.findall("kubectl exec db-1 -- bash -c '(.*)'", guide)
    assert "revision" in survivor.execute(survivor.main, ["bash", "-c", f"{save} 2>&1"]).lower()
    survivor.execute(survivor.main, ["etcdutl", "snapshot", "status", "/tmp/db.db"])

    survivor.execute(survivor.main, ["touch", "/var/lib/althing/force-new-cluster"])
    release.stop(1)
    release.settle()
    writer.check_members(release)


def restore(release: Release, writer: "Writer", file: str) -> None:
    print("a restore of a missing file")
    release.lose(0, 1, 2)
    helm("uninstall db")
    api(f"{CORE}/configmaps/db-origin", method="DELETE")
    release = Release("db", **OPTIONS, replicas=1, restore={"claim": "backups", "file": "no.db"})
    release.start(0)
    release.pods[0].await_log("no such file")
    release.stop(0)

    print("restore")
    release.upgrade(restore={"claim": "backups", "file": file})
    release.settle()
    eventually("a put succeeds", lambda: writer.put("after the restore") > 1_000_000_000)

    print("the restore value stays set")
    release.stop(0)
    release.upgrade(replicas=3)
    release.settle()
    writer.check_members(release)
    release.lose(0, 1, 2)
    release.start(0)
    release.pods[0].await_log(WAITING)


def create_secrets() -> None:
    run(f"althing server certificate node tls --hosts db.{DOMAIN},*.db-peers.{DOMAIN}")
    files = {it: CA.with_name(it).read_text() for it in ["ca.crt", "tls.crt", "tls.key"]}
    create("secrets", "tls", stringData=files)
    create("secrets", "root", stringData={"password": PASSWORD})


def refuses(release: Release, reason: str, **changes: Any) -> None:
    said = "the upgrade succeeds"
    try:
        release.upgrade(**changes)
    except CommandError as error:
        said = str(error)
    assert reason in said, said


def quota(release: Release) -> float:
    metrics = eventually("there are metrics", lambda: release.pods[0].get("metrics", "/metrics"))
    return float(re.findall(r"\netcd_server_quota_backend_bytes (.*)", metrics)[0])


def back_up() -> str:
    return eventually("a backup succeeds", backup_job()).split()[-1]


def backup_job() -> Callable[[], str]:
    job = api("apis/batch/v1/namespaces/shop/cronjobs/db-backup")["spec"]["jobTemplate"]
    pod = Pod("backup", job["spec"]["template"])
    return partial(pod.execute, pod.main, pod.main.command)


class Writer:
    """Puts new keys through the Service, and remembers those that are acknowledged."""

    def __init__(self) -> None:
        self.context = trust()
        self.context.load_cert_chain(CA.with_name("tls.crt"), CA.with_name("tls.key"))
        self.token = ""
        self.acknowledged: set[str] = set()
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.write, daemon=True)
        self.thread.start()

    def write(self) -> None:
        for number in itertools.count():
            if self.stopped.wait(0.05):
                return
            with suppress(OSError, HTTPException):
                self.put(str(number))

    def put(self, text: str) -> int:
        key = base64.b64encode(text.encode()).decode()
        header = self.call("db", "kv/put", {"key": key})["header"]
        self.acknowledged.add(key)
        return int(header["revision"])

    def call(self, host: str, method: str, body: Any) -> Any:
        def post(method: str, body: Any, **headers: str) -> Any:
            url = f"https://{host}.{DOMAIN}:2379/v3/{method}"
            request = Request(url, json.dumps(body).encode(), headers)
            with urlopen(request, timeout=5, context=self.context) as response:
                return json.load(response)

        # The login fails unless authentication is on.
        login = {"name": "root", "password": PASSWORD}
        try:
            self.token = self.token or post("auth/authenticate", login)["token"]
            return post(method, body, Authorization=self.token)
        except OSError:
            self.token = ""
            raise

    def check(self, release: Release) -> None:
        before = len(self.acknowledged)
        eventually("writes go on", lambda: len(self.acknowledged) > before)
        self.check_members(release)

    def check_members(self, release: Release) -> None:
        expected = self.acknowledged.copy()
        everything = {"key": "AA==", "range_end": "AA=="}
        for pod in release.pods.values():
            read = partial(self.call, f"{pod.name}.db-peers", "kv/range", everything)
            found = eventually(f"{pod.name} answers", read).get("kvs", [])
            lost = expected - {it["key"] for it in found}
            assert not lost, f"{pod.name} lacks {len(lost)} acknowledged writes"
        print(f"  {len(release.pods)} members have all {len(expected)} acknowledged writes")

    def stop(self) -> None:
        self.stopped.set()
        self.thread.join()
