"""The main thread runs the library's tasks while it makes one call after another."""

from support import line, script

START = """
import ctypes, resource
client = althing.connect(url)
def call_often():
    for _ in range(200):
        client.lock(name).locked()
"""


def test_its_calls_wake_no_thread(name: str) -> None:
    source = """
def switches():
    before = resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw
    call_often()
    return resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw - before
print(min(switches() for _ in range(20)))
"""
    with script(START + source, "mem:", name) as process:
        # Otherwise each call has two.
        assert int(line(process)) < 200


def test_a_lease_is_renewed_while_it_then_holds_the_gil(redis_url: str, name: str) -> None:
    source = """
with client.lock(name, lease=3) as guard:
    call_often()
    ctypes.PyDLL(None).sleep(4)
    print(guard.held)
"""
    with script(START + source, redis_url, name) as process:
        assert line(process) == "True"


def test_its_forks_do_not_share_their_random_numbers(redis_url: str, name: str) -> None:
    source = """
queue = client.queue(name)
call_often()
for _ in range(3):
    if os.fork() == 0:
        call_often()
        for _ in range(20):
            queue.put("")
        os._exit(0)
    os.wait()
for _ in range(60):
    with queue.get() as delivery:
        print(delivery.message.id)
"""
    with script(START + source, redis_url, name) as process:
        assert len({line(process) for _ in range(60)}) == 60
