"""An operator who takes the steps of the manual in any order, and makes slips.

After each step, at most one cluster accepts writes. At the end, every acknowledged write can be
recovered, unless the operator has deleted the node that had it.
"""

import base64
import itertools
import json
import os
import random
import re
import time
import urllib.request
from pathlib import Path
from typing import Any

from members import PATIENCE_SECONDS, Member, attempt, planned, sh, started, until

FOLDERS = ["new", "switched", "upgraded"]
READY = "ready to serve client requests"
TIMING = "--election-timeout=300 --heartbeat-interval=30"
# A node that has no leader by then is probed again after the next step.
START_SECONDS = 3


def a_few_days() -> None:
    for seed in range(len(FOLDERS)):
        live_through(seed, steps=7)


def many_days() -> None:
    for seed in range(len(FOLDERS), 10 * len(FOLDERS)):
        live_through(seed, steps=14)


def live_through(seed: int, steps: int) -> None:
    folders = FOLDERS[seed % len(FOLDERS)]
    print(f"seed {seed}, folders: {folders}")
    day = Day(random.Random(seed), folders)
    for _ in range(steps):
        day.take_a_step()
        day.require_one_cluster()
    day.require_every_write()
    sh("rm -r n1 n2 n3 saved *.db")


class Day:
    def __init__(self, chance: random.Random, folders: str) -> None:
        self.chance = chance
        self.members = prepared(folders)
        self.flags = dict.fromkeys(self.members, "")
        self.numbers = itertools.count()
        self.acknowledged: set[str] = set()
        self.deleted: set[str] = set()
        self.saved: dict[Member, str] = {}
        self.was_forced = False
        self.was_killed = False

        started(self.members, TIMING)[0].ctl("snapshot save backup.db")
        self.require_one_cluster()

    def take_a_step(self) -> None:
        steps = [self.force, self.restore] * 2
        steps += [self.crash, self.wipe, self.replace, self.revert_unit]
        steps += [self.undo] * 3 * bool(self.saved)
        steps += [self.go_back] * self.was_forced
        steps += [self.start_all] * 4 * self.was_killed
        step = self.chance.choice(steps)
        member = self.chance.choice(self.members)
        print(f"  {step.__name__} {member.name}", flush=True)
        step(member)

        # What the nodes do meanwhile must not change the next choice.
        self.was_forced |= step == self.force
        self.was_killed = step in (self.crash, self.force, self.go_back)

    def crash(self, member: Member) -> None:
        member.kill()

    def start_all(self, _: Member) -> None:
        self.start(*(member for member in self.members if not is_running(member)))

    def force(self, survivor: Member) -> None:
        for member in [survivor, *self.all_or_a_slip()]:
            member.kill()
        survivor.start(f"{TIMING} --force-new-cluster")
        if self.slips():
            self.flags[survivor] += " --force-new-cluster"

    def restore(self, _: Member) -> None:
        members = self.all_or_a_slip()
        is_alone = self.slips()
        stays = self.chance.random() < 0.5
        for member in members:
            member.kill()
            number = next(self.numbers)
            self.saved[member] = f"{member.name if stays else 'saved'}/member.{number:04}"
            attempt(f"mv {member.name}/member {self.saved[member]}")

            identity = Member(int(member.name[1])).identity if is_alone else member.identity
            restore = f"etcdutl snapshot restore backup.db {identity} --data-dir"
            if attempt(f"{restore} {member.name}").returncode != 0:
                sh(f"{restore} new; mv new/member {member.name}; rmdir new")
        self.start(*members)

    def undo(self, _: Member) -> None:
        members = [member for member in self.all_or_a_slip() if member in self.saved]
        for member in members:
            self.delete_node(member)
            attempt(f"mv {self.saved.pop(member)} {member.name}/member")
        self.start(*members)

    def wipe(self, member: Member) -> None:
        self.delete_node(member)
        self.start(member)

    def replace(self, member: Member) -> None:
        others = [other for other in self.members if other is not member]
        other = next((other for other in others if self.write(other)), None)
        if other is None:
            return

        for listed in (call(other, "cluster/member/list", {}) or {}).get("members", []):
            if member.peer in listed["peerURLs"]:
                call(other, "cluster/member/remove", {"ID": listed["ID"]})
        self.delete_node(member)
        call(other, "cluster/member/add", {"peerURLs": [member.peer]})
        self.flags[member] = "--initial-cluster-state=existing"
        self.start(member)

    def go_back(self, forced: Member) -> None:
        """From a forced cluster to the members that it has replaced."""
        others = [member for member in self.members if member is not forced]
        for member in self.members:
            member.kill()
        sh("rm -f n?/removed n?/member/althing/removed")
        self.start(*others)

    def revert_unit(self, member: Member) -> None:
        """Where a node has served, etcd must not start, unless it has data of its own there."""
        has_served = READY in member.log()
        member.kill()
        if has_served and not Path(member.name, "member/snap/db").exists():
            member.start(server="etcd")
            assert member.process.wait(PATIENCE_SECONDS) != 0
        self.start(member)

    def require_one_cluster(self) -> None:
        end = time.monotonic() + START_SECONDS
        while time.monotonic() < end and not all(map(has_settled, self.members)):
            time.sleep(0.1)
        until("at most one cluster accepts writes", self.has_one_cluster)

    def require_every_write(self) -> None:
        for member in self.members:
            member.kill()
        patterns = ["n?", "n?/set-aside/*", "*/member.*/althing"]
        folders = [folder for pattern in patterns for folder in Path().glob(pattern)]
        kept = {key for folder in folders for key in keys_in(str(folder))}

        assert kept or self.deleted
        assert not self.acknowledged - self.deleted - kept, sh("find n? saved")

    def has_one_cluster(self) -> bool:
        written = {member: key for member in self.members if (key := self.write(member))}
        first = next(iter(written.values()), "")
        found = [call(member, "kv/range", {"key": encoded(first)}) for member in written]
        return all(response and "kvs" in response for response in found)

    def write(self, member: Member) -> str | None:
        key = f"write-{next(self.numbers):04}"
        if not has_settled(member) or not call(member, "kv/put", {"key": encoded(key)}):
            return None
        self.acknowledged.add(key)
        return key

    def delete_node(self, member: Member) -> None:
        """The operator knows what the node serves, and nothing of other data in `member`."""
        member.kill()
        self.deleted |= keys_in(member.name)
        sh(f"rm -rf {member.name}/member")

    def start(self, *members: Member) -> None:
        for member in members:
            member.start(f"{TIMING} {self.flags[member]}")

    def all_or_a_slip(self) -> list[Member]:
        count = self.chance.randint(1, 2) if self.slips() else len(self.members)
        return self.chance.sample(self.members, count)

    def slips(self) -> bool:
        return self.chance.random() < 0.35


def prepared(folders: str) -> list[Member]:
    members = planned(3)
    os.mkdir("saved")
    if folders == "new":
        return members

    is_switch = folders != "upgraded"
    for member in members:
        member.start(TIMING, **({"server": "etcd"} if is_switch else {}))
    members[0].ctl("put key first")
    members[0].ctl("snapshot save switch.db")
    for member in members:
        member.kill()

    listed = ",".join(f"{member.name}={member.ip}:2380" for member in members)
    for member in members:
        if is_switch:
            names = f"--data {member.name} --name {member.name} --initial-cluster {listed}"
            sh(f"$SERVER server import switch.db {names}")
        if folders == "upgraded":
            member.lay_out_as_released()
    return members


def keys_in(folder: str) -> set[str]:
    """Returns the writes that a backup of the stopped node has."""
    saved = attempt(f"rm -f dump.db; $SERVER server snapshot save dump.db --data {folder}")
    if saved.returncode != 0:
        return set()
    return {key.decode() for key in re.findall(rb"write-\d{4}", Path("dump.db").read_bytes())}


def is_running(member: Member) -> bool:
    return member.process.poll() is None


def has_settled(member: Member) -> bool:
    return not is_running(member) or READY in member.log()


def encoded(key: str) -> str:
    return base64.b64encode(key.encode()).decode()


def call(member: Member, path: str, body: object) -> Any:
    try:
        url = f"http://{member.ip}:2379/v3/{path}"
        return json.load(urllib.request.urlopen(url, json.dumps(body).encode(), timeout=1))
    except OSError:
        return None
