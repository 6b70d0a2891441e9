"""`main.py SCENARIO PROGRAM...` runs one scenario in new namespaces, with these programs."""

import sys
from pathlib import Path

import chart
import compose
import sandbox

SCENARIOS = {
    "defaults": chart.with_defaults,
    "options": chart.with_all_options,
    "compose": compose.three_members,
}

sandbox.enter([Path(it) for it in sys.argv[2:]])
try:
    SCENARIOS[sys.argv[1]]()
except Exception:
    for log in sorted(sandbox.ROOT.glob("*.log")):
        print(f"--- {log.name}", *log.read_text().splitlines()[-15:], sep="\n")
    raise
