"""The commands and health checks of the Compose file, as Compose reads them."""

import json
import shutil
from typing import Any

from sandbox import OPS, ZONES, Container, Host, eventually, run, terminate, volume


class Service(Host):
    def __init__(self, name: str, spec: Any) -> None:
        super().__init__(name)
        mounts = {it["target"]: volume(it["source"]) for it in spec["volumes"]}
        self.container = Container(spec["entrypoint"], spec["environment"], mounts, 999)
        self.check = spec["healthcheck"]["test"]
        self.process = self.start(self.container)

    def is_healthy(self) -> bool:
        assert self.process.poll() is None, f"{self.name} has exited"
        assert self.check[0] == "CMD"
        self.execute(self.container, self.check[1:])
        return True

    def etcdctl(self, line: str) -> str:
        return self.execute(self.container, ["etcdctl", *line.split()])


def three_members() -> None:
    running: dict[str, Service] = {}
    ZONES.append(lambda name: [it.ipv4] if (it := running.get(name)) else [])

    def up(variables: str = "") -> None:
        file = str(OPS / "compose.yaml")
        config = run(f"env {variables} docker-compose -f", file, "config", "--format=json")
        for name, spec in json.loads(config)["services"].items():
            if name not in running:
                running[name] = Service(name, spec)
        for service in running.values():
            eventually(f"{service.name} is healthy", service.is_healthy)

    def down(*names: str) -> None:
        for name in names:
            terminate(running[name].process)
            running.pop(name).unplug()

    def replace() -> str:
        for line in running["n1"].etcdctl("member list").splitlines():
            if "//n3:2380" in line:
                running["n1"].etcdctl(f"member remove {line.split(',')[0]}")
        return running["n1"].etcdctl("member add n3 --peer-urls http://n3:2380")

    print("first start")
    up("CLUSTER_STATE=new")
    eventually("a put succeeds", lambda: running["n1"].etcdctl("put key kept"))

    print("restart onto new addresses")
    down("n1", "n2", "n3")
    up()

    print("a lost volume")
    down("n3")
    shutil.rmtree(volume("n3"))
    eventually("the member is replaced", replace)
    up()
    assert "kept" in eventually("n3 answers", lambda: running["n3"].etcdctl("get key"))
