"""Names, addresses and TLS between peers."""

import socket

from members import (
    IS_ALTHING,
    Member,
    certificate,
    http_status,
    planned,
    set_hosts,
    sh,
    started,
    until,
)


def named(count: int) -> list[Member]:
    members = planned(count)
    for it in members:
        it.host = f"{it.name}.example"
    set_hosts(*(f"{it.ip} {it.host}" for it in members))
    return members


def peers_meet_while_each_look_up_is_slow() -> None:
    members = started(named(2))
    for it in members:
        it.kill()
    with socket.socket(type=socket.SOCK_DGRAM) as silent:
        silent.bind(("127.0.0.1", 53))
        sh("echo 'options timeout:6 attempts:1' >> resolv.conf")
        sh("echo 'hosts: dns files' > order; mount --bind order /etc/nsswitch.conf")
        started(members)


def a_dead_address_and_a_missing_name_stop_nobody() -> None:
    first, second = started(named(2))
    first.kill()
    second.kill()
    second.ip = "127.0.1.12"
    # Once its queue is full, this socket drops every packet.
    dead = ("127.0.0.2", 2380)
    with socket.create_server(dead, backlog=0), socket.create_connection(dead):
        set_hosts(f"{dead[0]} {first.host}", f"{first.ip} {first.host}")
        sh("echo 'multi on' > host.conf; mount --bind host.conf /etc/host.conf")
        started([first, second])
    second.logs("established TCP streaming connection with remote peer")


def peers_meet_again_after_their_names_are_gone() -> None:
    first, second = started(named(2))
    set_hosts()
    second.kill()
    started([second])[0].ctl("put key a")
    assert first.value() == "a"


def a_member_that_was_added_by_name_joins_with_its_address() -> None:
    first, second = named(2)
    first.cluster = [first]
    started([first])[0].ctl(f"member add n2 --peer-urls {second.peer}")
    second.host = second.ip
    started([second], "--initial-cluster-state=existing")


def peer_tls_rolls_out() -> None:
    flags = certificate("peer")
    members = started(planned(3), flags)
    for it in members:
        it.scheme = "https"
        it.ctl(f"member update {it.id()} --peer-urls {it.peer}")
        it.stop()
        started([it], flags)


def a_waiting_node_answers_probes_in_both_families() -> None:
    first = planned(3)[0]
    first.ip = "0.0.0.0"
    first.start()
    until("it is live", lambda: first.probe("/livez") == "200")
    # etcd's client port is silent meanwhile.
    for port in [2381, 2379][: 1 + IS_ALTHING]:
        assert http_status(f"http://[::1]:{port}/metrics") == "200"
        assert http_status(f"http://[::1]:{port}/readyz") != "200"


def auto_tls_shares_a_port_with_plain_text() -> None:
    members = planned(2, "https")
    for it in members:
        urls = f"http://{it.ip}:2379,https://{it.ip}:2379"
        it.start(f"--auto-tls --peer-auto-tls --listen-client-urls={urls}")
    members[0].gets_ready()
    members[0].ctl("put key plain")
    members[1].gets_ready()
    secure = "etcdctl --endpoints https://127.0.1.2:2379 --insecure-skip-tls-verify"
    assert "plain" in sh(f"{secure} --dial-timeout 30s get key")
    assert not IS_ALTHING or "auto-tls encrypts, and authenticates nobody" in members[0].log()


def peer_tls_needs_no_authority() -> None:
    started(planned(1, "https"), f"{certificate('peer')} --peer-trusted-ca-file=")


def peers_dial_with_a_second_certificate() -> None:
    certificate("dialing", "clientAuth", days=20)
    second = "--peer-client-cert-file=dialing.crt --peer-client-key-file=dialing.key"
    members = started(planned(2, "https"), f"{certificate('peer', 'serverAuth')} {second}")
    members[0].ctl("put key value")
    assert members[1].value() == "value"
    end = sh('date +%s -d "$(openssl x509 -in dialing.crt -noout -enddate | cut -d= -f2)"')
    expiry = f"peer_certificate_not_after_seconds {int(end)}"
    assert not IS_ALTHING or expiry in sh(f"curl -s http://{members[0].ip}:2381/metrics")


def only_peers_with_an_allowed_name_join() -> None:
    for rule in ["cn", "hostname"]:
        *members, stranger = planned(3, "https")
        started(members, f"{certificate('peer')} --peer-cert-allowed-{rule}=first,peer")
        stranger.start(certificate("other"))
        members[0].logs("refused the certificate" if IS_ALTHING else "rejected connection")
        assert stranger.probe("/readyz") != "200"
        for it in stranger.cluster:
            it.kill()
        sh("rm -r n?")


def only_clients_with_an_allowed_name_connect() -> None:
    flags = certificate("app").replace("--peer-", "--")
    certificate("other")
    url = "https://127.0.1.1:2379"
    started(planned(1), f"{flags} --client-cert-allowed-hostname=app --listen-client-urls={url}")
    until(
        "it is admitted",
        lambda: http_status(f"--cert app.crt --key app.key {url}/version") == "200",
    )
    assert http_status(f"--cert other.crt --key other.key {url}/version") == "000"
