"""What a single member tells its scripts and its monitoring."""

import json
import re
import time
from base64 import urlsafe_b64encode
from pathlib import Path

from members import IS_ALTHING, attempt, planned, sh, started, until


def the_log_is_json_and_warns_of_slow_requests() -> None:
    limits = "--warning-apply-duration=1ns --warning-unary-request-duration=1ns"
    (one,) = started(planned(1), limits)
    assert "true" in one.ctl("endpoint status")
    one.ctl("put key a")
    one.logs("apply request took too long")
    one.logs("request stats")
    one.stop()
    for line in map(json.loads, one.log().splitlines()):
        assert line["level"].islower()
        assert line.keys() >= {"ts", "caller", "msg"}
    one.start("--log-level=warn")
    one.ctl("put key a")
    assert "ready to serve" not in one.log()


def a_slow_sync_is_logged() -> None:
    (one,) = started(planned(1))
    delay = "-e trace=fdatasync -e inject=fdatasync:delay_exit=1200000"
    sh(f"strace -f {delay} -p {one.process.pid} > strace.log 2>&1 &")
    until("it warns", lambda: one.ctl("put key a") and "slow fdatasync" in one.log())


def grpc_health_needs_no_leader() -> None:
    first, second = started(planned(2))
    second.kill()
    metrics = f"curl -s {first.ip}:2381/metrics"
    until("it has no leader", lambda: "\netcd_server_has_leader 0" in sh(metrics))
    call = "curl -s --http2-prior-knowledge -H content-type:application/grpc --data-binary @-"
    response = sh(f"head -c 5 /dev/zero | {call} {first.ip}:2379/grpc.health.v1.Health/Check")
    serving = "\x08\x01"
    assert response.endswith(serving), response


def operations_are_counted() -> None:
    (one,) = started(planned(1))
    Path("txn").write_text("\nput a 1\nput b 2\n\n\n")
    for words in ["put key a", "txn < txn", "del a", "get b", "lease grant 600"]:
        one.ctl(words)
    page = sh(f"curl -s {one.ip}:2381/metrics")
    counts = {name: int(it) for name, it in re.findall(r"(?m)^etcd_(\w+)_total (\d+)$", page)}
    names = ["mvcc_put", "mvcc_delete", "mvcc_txn", "debugging_lease_granted"]
    assert [counts[it] for it in names] == [3, 1, 1, 1], counts
    assert counts["mvcc_range"] > 0


def a_hash_outlasts_its_compaction_and_a_snapshot_has_a_version() -> None:
    (one,) = started(planned(1))
    for value in "abc":
        one.ctl(f"put key {value}")
    before = one.ctl("endpoint hashkv --rev 3")
    one.ctl("compact 3 --physical")
    one.logs("finished scheduled compaction")
    assert one.ctl("endpoint hashkv --rev 3") == before
    one.ctl("snapshot save backup.db")
    assert json.loads(sh("etcdutl snapshot status backup.db -w json"))["version"] >= "3.6.0"


def a_full_store_can_be_disarmed() -> None:
    (one,) = started(planned(1), "--quota-backend-bytes=32768")
    until("it is full", lambda: "space exceeded" in one.attempt(f"put key {'a' * 700}").stderr)
    assert "NOSPACE" in one.ctl("alarm list")
    one.ctl("alarm disarm")
    assert one.ctl("alarm list") == ""


def a_public_key_verifies_tokens_and_issues_none() -> None:
    sh("openssl genrsa -out private; openssl rsa -in private -pubout -out public")
    flags = "--auth-token=jwt,sign-method=RS256,ttl=1h,pub-key=public"
    (one,) = started(planned(1), f"{flags},priv-key=private")
    for words in ["user add root:pw", "user grant-role root root", "auth enable"]:
        one.ctl(words)
    login = json.dumps({"name": "root", "password": "pw"})
    token = json.loads(sh(f"curl -s {one.ip}:2379/v3/auth/authenticate -d '{login}'"))["token"]
    one.stop()
    one.start(flags)
    one.logs("ready to serve")
    assert "verify-only key" in one.attempt("--user root:pw get key").stderr
    read = f"curl -sf {one.ip}:2379/v3/auth/user/list -d {{}} -H Authorization:"
    assert "root" in sh(read + token)
    assert attempt(f"{read}{token[:-8]}AAAAAAAA").returncode != 0
    status = sh(f"curl -sf {one.ip}:2379/v3/auth/status -d {{}}")
    revision = int(json.loads(status)["authRevision"])
    foreign = f"--auth-jwt-token={signed_token(revision)}"
    assert one.attempt(f"{foreign} put key a").returncode == 0
    # A token from the future would outlast the next password.
    assert not IS_ALTHING or attempt(read + signed_token(revision + 9)).returncode != 0
    Path("password").write_text("other\n")
    one.ctl(f"{foreign} user passwd root --interactive=false < password")
    put = f"""curl -s {one.ip}:2379/v3/kv/put -d '{{"key": "YQ=="}}' -H Authorization:"""
    assert re.search("invalid auth token|is old", sh(put + signed_token(revision)))


def signed_token(revision: int) -> str:
    claims = {"username": "root", "revision": revision, "exp": int(time.time()) + 3600}
    parts = [urlsafe_b64encode(json.dumps(it).encode()) for it in [{"alg": "RS256"}, claims]]
    text = b".".join(parts).decode().replace("=", "")
    signature = sh(f"printf {text} | openssl dgst -sha256 -sign private | basenc --base64url -w0")
    return f"{text}.{signature.rstrip('=')}"


def the_default_quota_follows_the_memory_limit() -> None:
    (old,) = started(planned(1), "--data-dir=old")
    sh("head -c 1000000 /dev/zero >value")
    for key in range(3):
        old.ctl(f"put {key} <value")
    old.stop()

    sh("mount -t tmpfs none /sys/fs/cgroup; mkdir /sys/fs/cgroup/memory")
    for folder, limit in [("new", 400 << 20), ("old", 400 << 20), ("old", 8 << 20)]:
        sh(f"cd /sys/fs/cgroup; echo {limit} | tee memory.max memory/memory.limit_in_bytes")
        (one,) = started(planned(1), f"--data-dir={folder}")
        is_raised = limit // 4 < 3_000_000
        assert (one.status()["dbSizeQuota"] != limit // 4) == is_raised
        assert ("can kill this node" in one.log()) == is_raised
        one.ctl("put key value")
        one.stop()
