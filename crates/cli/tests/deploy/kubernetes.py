"""A real API server, and stand-ins for the kubelet, the StatefulSet controller and Services."""

import base64
import json
import re
import shutil
import ssl
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from sandbox import HUB, OPS, ZONES, Container, Host, eventually, run, terminate, volume

SERVER = "kubernetes.default.svc"
CORE = "api/v1/namespaces/shop"
DOMAIN = "shop.svc.cluster.local"
CA = Path("certificates/ca.crt")


def start_api_server() -> None:
    ZONES.append(lambda name: [HUB] if name == SERVER else [])
    run("althing server certificate authority")
    run(f"althing server certificate node api --hosts {SERVER}")
    Path("tokens.csv").write_text("test,admin,1,system:masters\n")
    server = f"""kube-apiserver --etcd-servers=http://127.0.0.1:2379 --secure-port=443
        --advertise-address={HUB} --token-auth-file=tokens.csv --authorization-mode=RBAC
        --tls-cert-file=certificates/api.crt --tls-private-key-file=certificates/api.key
        --service-account-issuer=test --service-account-key-file=certificates/api.crt
        --service-account-signing-key-file=certificates/api.key
        --service-cluster-ip-range=10.78.0.0/24,fd78::/112"""
    with Path("00-api.log").open("w") as log:
        for line in ["etcd", server]:
            subprocess.Popen(line.split(), stdout=log, stderr=log)
    eventually("the API server is ready", lambda: api("readyz"))
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    api("api/v1/namespaces", {"metadata": {"name": "shop", "labels": labels}})
    create("serviceaccounts", "default")
    create("configmaps", "kube-root-ca.crt", data={"ca.crt": CA.read_text()})


def api(path: str, body: Any = None, method: str | None = None) -> Any:
    headers = {"Authorization": "Bearer test", "Content-Type": "application/json"}
    data = None if body is None else json.dumps(body).encode()
    request = Request(f"https://{SERVER}/{path}", data, headers, method=method)
    try:
        with urlopen(request, context=trust()) as response:
            return response.read() if path == "readyz" else json.load(response)
    except HTTPError as error:
        raise OSError(f"{path}: {error.read().decode()}") from None


def trust() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(CA)
    return context


def create(kind: str, name: str, **fields: Any) -> None:
    api(f"{CORE}/{kind}", {"metadata": {"name": name}, **fields})


def read_secret(name: str) -> dict[str, str]:
    data = api(f"{CORE}/secrets/{name}")["data"]
    return {key: base64.b64decode(value).decode() for key, value in data.items()}


def helm(line: str, *words: str, feed: str = "") -> str:
    access = f"--kube-apiserver https://{SERVER} --kube-ca-file {CA} --kube-token test -n shop"
    return run(f"helm {line} {access}", *words, feed=feed)


def expand(text: str, env: dict[str, str]) -> str:
    return re.sub(r"\$\$|\$\((\w+)\)", lambda it: env.get(it[1], it[0]) if it[1] else "$", text)


class Pod(Host):
    """A pod that the API server admits."""

    def __init__(self, name: str, template: Any) -> None:
        super().__init__(name)
        self.labels = template["metadata"]["labels"]
        pod = {"metadata": {**template["metadata"], "name": name}, "spec": template["spec"]}
        self.spec = api(f"{CORE}/pods?dryRun=All&fieldValidation=Strict", pod)["spec"]
        self.volumes = {it["name"]: self.fill(it) for it in self.spec["volumes"]}
        self.inits = [self.container(it) for it in self.spec.get("initContainers", [])]
        self.main = self.container(self.spec["containers"][0])

    def fill(self, source: Any) -> Path:
        if claim := source.get("persistentVolumeClaim"):
            return volume(claim["claimName"])
        files = read_secret(source["secret"]["secretName"]) if "secret" in source else {}
        for part in source.get("projected", {}).get("sources", []):
            if token := part.get("serviceAccountToken"):
                path = f"{CORE}/serviceaccounts/{self.spec['serviceAccountName']}/token"
                files[token["path"]] = api(path, {})["status"]["token"]
            else:
                files |= api(f"{CORE}/configmaps/{part['configMap']['name']}")["data"]
        folder = volume(f"{self.number}-{source['name']}")
        for name, text in files.items():
            (folder / name).write_text(text)
        return folder

    def container(self, spec: Any) -> Container:
        env: dict[str, str] = {}
        for variable in spec["env"]:
            match variable.get("valueFrom"):
                case None:
                    value = expand(variable.get("value", ""), env)
                case {"fieldRef": {"fieldPath": "metadata.name"}}:
                    value = self.name
                case {"secretKeyRef": {"name": name, "key": key}}:
                    value = read_secret(name)[key]
                case {"resourceFieldRef": {"resource": "limits.memory"}}:
                    value = str(int(spec["resources"]["limits"]["memory"].removesuffix("Gi")) << 30)
                case other:
                    raise NotImplementedError(other)
            env[variable["name"]] = value
        command = [expand(word, env) for word in spec["command"]]
        mounts = {it["mountPath"]: self.volumes[it["name"]] for it in spec["volumeMounts"]}
        return Container(command, env, mounts, self.spec["securityContext"]["runAsUser"])


class Member(Pod):
    """A pod that is probed. Only init containers restart, so a server that exits fails the test."""

    def __init__(self, name: str, template: Any, *, is_ipv6: bool) -> None:
        super().__init__(name, template)
        self.address = self.ipv6 if is_ipv6 else self.ipv4
        self.url_host = f"[{self.ipv6}]" if is_ipv6 else self.ipv4
        self.is_ready = False
        self.deleted = threading.Event()
        self.thread = threading.Thread(target=self.live, daemon=True)
        self.thread.start()

    def live(self) -> None:
        for container in self.inits:
            while not self.deleted.is_set() and not self.succeeds(container):
                self.deleted.wait(1)
        if not self.deleted.is_set():
            self.succeeds(self.main)

    def succeeds(self, container: Container) -> bool:
        process = self.start(container)
        while process.poll() is None and not self.deleted.wait(0.2):
            self.is_ready = container is self.main and self.passes("readiness")
        self.is_ready = False
        terminate(process)
        return process.returncode == 0

    def passes(self, probe: str) -> bool:
        request = self.spec["containers"][0][f"{probe}Probe"]["httpGet"]
        try:
            self.get(request["port"], request["path"])
        except OSError, HTTPException:
            return False
        return True

    def get(self, port: str, path: str) -> str:
        ports = {it["name"]: it["containerPort"] for it in self.spec["containers"][0]["ports"]}
        with urlopen(f"http://{self.url_host}:{ports[port]}{path}", timeout=5) as response:
            return str(response.read().decode())

    def is_alive(self) -> bool:
        assert self.thread.is_alive(), f"{self.name} has exited"
        return self.passes("startup") and self.passes("liveness")

    def await_log(self, text: str) -> None:
        def has_logged() -> bool:
            assert not self.is_ready, f"{self.name} serves instead of logging `{text}`"
            return text in self.log.read_text()

        eventually(f"{self.name} logs `{text}`", has_logged)

    def delete(self) -> None:
        self.deleted.set()
        self.thread.join()
        self.unplug()


class Release:
    def __init__(self, name: str, **values: Any) -> None:
        self.name = name
        self.values = {"image": "althing:test"}
        self.pods: dict[int, Member] = {}
        self.is_ipv6 = False
        self.upgrade(**values)
        self.services = api(f"{CORE}/services")["items"]
        ZONES.append(self.resolve)

    def upgrade(self, **changes: Any) -> None:
        """Applies the chart on the server, which refuses unknown and repeated fields."""
        values = self.values | changes
        line = f"upgrade --install --server-side=true --values - {self.name}"
        helm(line, str(OPS / "chart"), feed=json.dumps(values))
        self.values = values
        self.spec = api(f"apis/apps/v1/namespaces/shop/statefulsets/{self.name}")["spec"]

    def resolve(self, name: str) -> list[str]:
        """Without a proxy, the name of a Service leads straight to its pods."""
        addresses = []
        for service in self.services:
            spec = service["spec"]
            own = service["metadata"]["name"]
            for pod in list(self.pods.values()):
                host = f"{pod.name}.{own}" if own == self.spec["serviceName"] else own
                is_listed = pod.is_ready or spec.get("publishNotReadyAddresses")
                is_selected = spec["selector"].items() <= pod.labels.items()
                has_family = ("IPv6" if ":" in pod.address else "IPv4") in spec["ipFamilies"]
                is_named = name in [f"{host}.{DOMAIN}", f"{own}.{DOMAIN}"]
                if is_named and is_listed and is_selected and has_family:
                    addresses.append(pod.address)
        return addresses

    def start(self, *ordinals: int) -> None:
        for ordinal in ordinals:
            name = f"{self.name}-{ordinal}"
            template = json.loads(json.dumps(self.spec["template"]))
            claim = self.spec["volumeClaimTemplates"][0]["metadata"]["name"]
            source = {"name": claim, "persistentVolumeClaim": {"claimName": f"{claim}-{name}"}}
            template["spec"]["volumes"].append(source)
            self.pods[ordinal] = Member(name, template, is_ipv6=self.is_ipv6)

    def settle(self) -> None:
        """Starts the missing pods, and waits until the members are just these, as voters."""
        assert self.spec["podManagementPolicy"] == "Parallel"
        self.start(*(it for it in range(self.spec["replicas"]) if it not in self.pods))
        pods = self.pods.values()
        eventually("all are ready", lambda: all([it.is_alive() and it.is_ready for it in pods]))
        voters = sorted((it.name, "false") for it in pods)
        eventually("all vote", lambda: sorted((it[2], it[5]) for it in self.members()) == voters)

    def stop(self, *ordinals: int) -> None:
        with ThreadPoolExecutor() as pool:
            list(pool.map(Member.delete, [self.pods.pop(it) for it in ordinals]))

    def lose(self, *ordinals: int) -> None:
        self.stop(*(it for it in ordinals if it in self.pods))
        for ordinal in ordinals:
            shutil.rmtree(volume(f"data-{self.name}-{ordinal}"))

    def etcdctl(self, line: str) -> str:
        return self.pods[0].execute(self.pods[0].main, ["etcdctl", *line.split()])

    def members(self) -> list[list[str]]:
        return [line.split(", ") for line in self.etcdctl("member list").splitlines()]
