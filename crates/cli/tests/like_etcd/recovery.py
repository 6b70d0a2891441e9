"""etcd's procedures for the day of a disaster."""

import re
from pathlib import Path

from members import IS_ALTHING, PATIENCE_SECONDS, Member, attempt, planned, sh, started, until


def a_restore_replaces_member() -> None:
    members = started(planned(3))
    members[0].ctl("put key saved")
    members[0].ctl("snapshot save backup.db")
    for flags in ["", "--bump-revision 1000 --mark-compacted"]:
        members[0].ctl("put key later")
        for it in members:
            it.kill()
            sh(f"rm -r {it.name}/member")
            sh(f"etcdutl snapshot restore backup.db --data-dir {it.name} {it.identity} {flags}")
        assert [it.value() for it in started(members)] == ["saved"] * 3
    assert "earlier data" not in members[0].log()
    members[0].ctl("put key new")
    members[1].stop()
    assert started(members[1:2])[0].value() == "new"
    assert members[1].status()["header"]["revision"] > 1000


def a_copy_of_member_and_a_nameless_restore_start() -> None:
    (one,) = started(planned(1))
    one.ctl("put key saved")
    one.ctl("snapshot save backup.db")
    one.stop()
    sh("cp -r n1/member copy")
    for restore in ["mv copy n1/member", "etcdutl snapshot restore backup.db --data-dir n1"]:
        started([one])[0].ctl("put key later")
        one.stop()
        sh(f"rm -r n1/member; {restore}")
        assert started([one])[0].value() == "saved"
        one.stop()


def a_member_without_member_rejoins() -> None:
    first, _, third = started(planned(3))
    first.ctl("put key kept")
    if IS_ALTHING:
        third.attempt(f"move-leader {first.id()}")
    (third if IS_ALTHING else first).ctl(f"member remove {third.id()}")
    third.logs("the member has been permanently removed from the cluster")
    third.process.wait(PATIENCE_SECONDS)
    sh("rm -r n3/member")
    added = first.ctl(f"member add n3 --peer-urls {third.peer}")
    assert re.match(r"Member +\w+ added to cluster", added), added
    assert started([third], "--initial-cluster-state=existing")[0].value() == "kept"


def a_survivor_tells_its_state_and_forces_a_new_cluster() -> None:
    first, second, third = started(planned(3))
    first.ctl("put key kept")
    revision = first.status()["header"]["revision"]
    first.stop()
    second.kill()
    third.kill()
    first.start()
    until("it is live", lambda: first.probe("/livez") == "200")
    assert first.probe("/readyz") != "200"
    # etcd serves no client before it has had a leader.
    assert not IS_ALTHING or first.status()["header"]["revision"] == revision
    first.kill()
    started([first], "--force-new-cluster")
    assert len(first.ctl("member list").splitlines()) == 1
    if IS_ALTHING:
        assert sh("ls n1") == "member", "etcdutl restores only into an empty folder"
        second.start()
        assert second.process.wait(PATIENCE_SECONDS) == 11
    first.stop()
    started([first])
    sh("rm -r n2/member")
    first.ctl(f"member add n2 --peer-urls {second.peer}")
    second.cluster = [first, second]
    assert started([second], "--initial-cluster-state=existing")[0].value() == "kept"


def replaced_members_stop_and_stay_down() -> None:
    first, *old = members = started(planned(3))
    for it in members:
        it.logs("the cluster identity is")
    for it in members:
        it.kill()
    started([first], "--force-new-cluster")[0].ctl("put key forced")

    for _ in ["beside the new cluster", "while that is down"]:
        for it in old:
            it.start()
        assert [it.process.wait(PATIENCE_SECONDS) for it in old] == [11, 11]
        first.kill()

    sh("rm n[23]/member/althing/removed")
    assert started(old)[0].value() == ""


def a_forgotten_flag_splits_no_cluster() -> None:
    first, second, _ = started(planned(3))
    first.stop()
    second.ctl("put key kept")
    first.start("--force-new-cluster")
    assert first.process.wait(PATIENCE_SECONDS) == 2
    assert started([first])[0].value() == "kept"


def a_forgotten_flag_drops_no_write_after_a_power_cut() -> None:
    first, *others = members = planned(3)
    first.cluster = [first]
    started([first], "--force-new-cluster")
    for it in others:
        first.ctl(f"member add {it.name} --peer-urls {it.peer}")
        started([it], "--initial-cluster-state=existing")
    first.stop()
    others[0].ctl("put key late")
    for it in others:
        it.kill()

    first.start("--force-new-cluster")
    assert first.process.wait(PATIENCE_SECONDS) == 2
    assert started(members)[0].value() == "late"
    for it in members:
        it.kill()
    started([first], "--force-new-cluster")


def a_restore_onto_new_machines_stops_the_old_members() -> None:
    first, *old = started(planned(3))
    first.ctl("snapshot save backup.db")
    new = [first, Member(4), Member(5)]
    for it in [first, *old]:
        it.logs("the cluster identity is")
        it.kill()

    for it in new:
        it.cluster = new
        sh(f"etcdutl snapshot restore backup.db --data-dir {it.name}/restored {it.identity}")
        sh(f"cd {it.name}; mv --backup=numbered restored/member .")
    started(new)
    for it in old:
        it.start()
    assert [it.process.wait(PATIENCE_SECONDS) for it in old] == [11, 11]

    first.ctl("put key restored")
    for it in new:
        it.kill()
    sh("rm -r n1/member; mv n1/member.~1~ n1/member")
    for it in old:
        Path(*re.findall("new cluster and delete (.*?/removed)", it.log())).unlink()
    assert started([first, *old])[0].value() == ""


def an_interrupted_import_starts_no_empty_cluster() -> None:
    one = stopped_with_backup()
    for draft in ["member/althing.new", "restoring"]:
        sh(f"rm -r n1; mkdir -p n1/{draft}")
        one.start()
        assert one.process.wait(PATIENCE_SECONDS) == 1
        sh("$SERVER server import backup.db --data n1 --name n1")
        assert started([one])[0].value() == "saved"
        one.stop()


def one_restored_member_stops_no_majority() -> None:
    first, second, _ = started(planned(3))
    first.ctl("snapshot save backup.db")
    first.stop()
    sh("rm -r n1/member")
    sh(f"etcdutl snapshot restore backup.db --data-dir new {first.identity}; mv new/member n1")
    first.start()
    second.logs('"error":"cluster ID mismatch"')
    second.ctl("put key later")
    assert "has replaced" not in first.log()


def members_that_are_restored_alone_leave_one_cluster() -> None:
    members = started(planned(3))
    members[0].ctl("snapshot save backup.db")
    for it in members:
        it.kill()
        alone = Member(int(it.name[1])).identity
        sh(f"rm -r {it.name}; etcdutl snapshot restore backup.db --data-dir {it.name} {alone}")

    for it in members:
        it.start()
    until(
        "all decide",
        lambda: all(it.process.poll() or it.probe("/readyz") == "200" for it in members),
    )
    running = [it for it in members if not it.process.poll()]
    assert len(running) <= 1

    serving = (running or started(members[:1]))[0]
    other = next(it for it in members if it is not serving)
    other.start()
    assert other.process.wait(PATIENCE_SECONDS) == 1
    assert f"another cluster serves at {serving.ip}" in other.log()


def an_old_copy_names_the_member_to_force() -> None:
    first, second = started(planned(2))
    first.stop()
    sh("cp -r n1 copy")
    started([first])[0].ctl("put key later")
    second.ctl("put key latest")
    first.kill()
    sh("rm -r n1; mv copy n1")
    first.start()
    assert first.process.wait(PATIENCE_SECONDS) == 11
    assert re.search("stop n2, .* --force-new-cluster", first.log())
    second.kill()
    assert started([second], "--force-new-cluster")[0].value() == "latest"


def a_survivor_asks_for_a_login() -> None:
    first, second = started(planned(2))
    for words in ["user add root:pw", "user grant-role root root", "auth enable"]:
        first.ctl(words)
    first.stop()
    second.kill()
    first.start()
    until("it refuses", lambda: "user name is empty" in first.attempt("endpoint hashkv").stderr)
    assert "user name is empty" in first.attempt("endpoint status").stderr
    first.kill()
    sh("rm n1/member/althing/committed")
    first.start()
    first.logs("serving clients")
    assert first.attempt("endpoint hashkv").returncode != 0


def members_that_are_restored_alike_do_not_start() -> None:
    one = stopped_with_backup()
    sh("rm -r n1; etcdutl snapshot restore backup.db --data-dir n1")
    one.cluster = planned(3)
    one.start()
    assert one.process.wait(PATIENCE_SECONDS) == 2
    assert started([one], "--force-new-cluster")[0].value() == "saved"


def an_interrupted_restore_is_finished() -> None:
    one = stopped_with_backup()
    started([one])[0].ctl("put key later")
    one.stop()
    sh("cp backup.db n1")
    sh("etcdutl snapshot restore backup.db --data-dir new")
    sh("rm -r n1/member/snap n1/member/wal; mv new/member/* n1/member")
    sh("touch n1/member/althing.new; mount --bind n1/backup.db n1/member/althing.new")
    one.start()
    assert one.process.wait(PATIENCE_SECONDS) == 1
    sh("umount n1/member/althing.new")
    # A mount point cannot be moved.
    sh("mount --bind n1/member/althing n1/member/althing")
    one.start()
    assert one.process.wait(PATIENCE_SECONDS) == 1
    sh("umount n1/member/althing")
    assert started([one])[0].value() == "saved"
    one.stop()
    assert sorted(it.name for it in Path("n1").iterdir()) == ["backup.db", "member", "set-aside"]
    (kept,) = Path("n1/set-aside").iterdir()
    assert started([one], f"--data-dir={kept}")[0].value() == "later"


def a_restore_with_a_log_folder_starts() -> None:
    one = stopped_with_backup()
    for _ in range(2):
        sh("rm -rf n1 log; etcdutl snapshot restore backup.db --data-dir n1 --wal-dir log")
        for value in ["saved", "later"]:
            assert started([one], "--wal-dir=log")[0].value() == value
            one.ctl("put key later")
            one.stop()


def a_forced_member_takes_its_new_name() -> None:
    one = stopped_with_backup()
    one.name = "other"
    started([one], "--force-new-cluster --data-dir=n1")
    assert ", other," in one.ctl("member list")
    assert one.value() == "saved"


def a_switched_cluster_moves_into_member() -> None:
    members = planned(3)
    for it in members:
        it.start(server="etcd")
    members[0].ctl("put key etcd")
    members[0].ctl("snapshot save backup.db")
    listed = ",".join(f"{it.name}={it.ip}:2380" for it in members)
    for it in members:
        it.stop()
        own = f"--data {it.name} --name {it.name}"
        sh(f"$SERVER server import backup.db {own} --initial-cluster {listed}")
        it.lay_out_as_released()
        it.start()
        assert it.process.wait(PATIENCE_SECONDS) == 11
        assert "--move-into-member" in it.log()
    started(members, "--move-into-member")[0].ctl("put key n3")
    for it in members:
        assert sh(f"ls {it.name}").split() == ["member", "set-aside"]
        sh(f"etcdutl snapshot status {it.name}/set-aside/move-*/member/snap/db")
    members[0].kill()
    for flags in ["", "--wal-dir=log"]:
        members[0].start(flags, server="etcd")
        assert members[0].process.wait(PATIENCE_SECONDS) != 0
    copy = "mv {0} old-{0}; mkdir {0}; cp -r old-{0}/member {0}"
    for script, value in [(copy, "n3"), ("rm -r {0}/member", "")]:
        for it in members:
            it.kill()
            sh(script.format(it.name))
        assert started(members, "--move-into-member")[0].value() == value


def a_node_beside_member_moves_at_its_first_start() -> None:
    one = stopped_with_backup()
    one.lay_out_as_released()
    assert started([one])[0].value() == "saved"
    one.stop()
    assert sh("ls n1") == "member"
    one.start(server="etcd")
    assert one.process.wait(PATIENCE_SECONDS) != 0


def a_switched_node_without_member_starts_no_empty_cluster() -> None:
    one = switched(planned(1)[0])
    sh("mv n1/member moved")
    one.start()
    assert one.process.wait(PATIENCE_SECONDS) == 11
    sh("mv moved n1/member")
    assert started([one])[0].value() == "imported"


def a_lone_node_stops_for_a_rival_that_comes_later() -> None:
    first, *others = members = started(planned(3))
    first.ctl("snapshot save backup.db")
    for it in members:
        it.kill()
    sh(f"rm -r n1; etcdutl snapshot restore backup.db --data-dir n1 {Member(1).identity}")
    started([first])
    started(others)
    assert first.process.wait(PATIENCE_SECONDS) == 1

    first.start()
    assert first.process.wait(PATIENCE_SECONDS) == 1
    assert "ready to serve" not in first.log()
    first.cluster = [first]
    started([first])


def an_interrupted_move_hides_no_later_write_of_etcd() -> None:
    one = switched(planned(1)[0])
    one.lay_out_as_released()
    sh("mount --bind n1/identity n1/identity")
    one.start("--move-into-member")
    assert one.process.wait(PATIENCE_SECONDS) == 1
    sh("umount n1/identity")
    assert "was interrupted" in attempt("$SERVER server snapshot save a.db --data n1").stderr
    one.start(server="etcd")
    one.ctl("put key later")
    one.stop()
    one.start()
    assert one.process.wait(PATIENCE_SECONDS) == 11
    sh("mv n1/member/snap n1/member/wal .")
    assert started([one])[0].value() == "imported"


def no_hint_removes_the_nodes_own_data() -> None:
    one = stopped_with_backup()
    sh("etcdutl snapshot restore backup.db --data-dir new; rm -r n1/member/snap n1/member/wal")
    sh("mv new/member/snap n1/member; mkdir log; ln -s gone n1/member/wal")
    one.start("--wal-dir=log")
    assert one.process.wait(PATIENCE_SECONDS) == 1
    assert "move member/snap and member/wal out" in one.log()


def a_refused_move_leaves_the_node_whole() -> None:
    one = stopped_with_backup()
    sh("mount -t tmpfs none n1; $SERVER server import backup.db --data n1 --name n1")
    one.lay_out_as_released()
    one.cluster = planned(3)
    one.start("--move-into-member")
    assert one.process.wait(PATIENCE_SECONDS) == 2
    one.cluster = [one]
    sh("mount -o remount,size=$(du -sk n1 | cut -f1)k n1")
    one.start("--move-into-member")
    assert one.process.wait(PATIENCE_SECONDS) == 1
    assert sh("ls n1/member") == ""
    sh("mount -o remount,size=1g n1")
    assert started([one])[0].value() == "saved"


def stopped_with_backup() -> Member:
    (one,) = started(planned(1))
    one.ctl("put key saved")
    one.ctl("snapshot save backup.db")
    one.stop()
    return one


def switched(one: Member) -> Member:
    one.start(server="etcd")
    one.ctl("put key imported")
    one.stop()
    sh("$SERVER server import n1 --data n1 --name n1")
    return one
