"""Runs the scenario `MODULE.FUNCTION` on $SERVER, as the first process of new namespaces."""

import importlib
import os
import sys
from pathlib import Path

from members import set_hosts, sh

assert os.getpid() == 1, "the scenarios change the network and /etc"
set_hosts()
Path("resolv.conf").write_text("nameserver 127.0.0.1\n")
sh("ip link set lo up; for it in hosts resolv.conf; do mount --bind $it /etc/$it; done")
module, function = sys.argv[1].split(".")
try:
    getattr(importlib.import_module(module), function)()
finally:
    for log in sorted(Path().glob("*.log")):
        print(log, log.read_text()[-3000:])
