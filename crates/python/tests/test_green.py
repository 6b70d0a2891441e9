"""Under gevent and eventlet, a wait lets the other greenlets run."""

from textwrap import dedent

import pytest

from support import TIMEOUT, script

START = {
    "gevent": "from gevent import monkey, spawn, Timeout; monkey.patch_all(); end = 'get'",
    "eventlet": "from eventlet import monkey_patch, spawn, Timeout; monkey_patch(); end = 'wait'",
}
CASES = {
    "greenlets take turns": """
        def add():
            with lock:
                seen = count[0]
                time.sleep(0.001)
                count[0] = seen + 1
        lock, count = client.lock(name), [0]
        for greenlet in [spawn(add) for _ in range(50)]:
            getattr(greenlet, end)()
        assert count == [50]
        with lock as held:
            held.on_lost(print)
        """,
    "a timeout leaves no waiter": """
        with client.lock(name), Timeout(0.2, False):
            client.lock(name).acquire()
            sys.exit("two holders")
        with client.lock(name):
            pass
        """,
    "a time limit and a timeout are failed attempts": """
        queue = client.queue(name, attempts=3, backoff=(0.01, 0.01), time_limit=1)
        queue.put("slow")
        logging.disable()
        def consume():
            with suppress(althing.TimeLimitExceeded), queue.get():
                time.sleep(600)
        consume()
        getattr(spawn(consume), end)()
        with suppress(Timeout), queue.get(), Timeout(0.01):
            time.sleep(600)
        assert [it.attempts for it in queue.dead()] == [3]
        """,
    "jobs run": """
        import functions
        worker = spawn(client.jobs(name, slots=2).work, functions.power)
        with client.jobs(name, slots=0) as pool:
            assert list(pool.map(functions.power, range(4))) == [0, 1, 4, 9]
        """,
    "a child waits on its own": """
        held = client.lock(name).hold()
        if (child := os.fork()) == 0:
            getattr(spawn(client.kv.put, name, "child"), end)()
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0 and client.kv.get(name).value == b"child"
        held.release()
        """,
}


@pytest.mark.parametrize("library", START)
def test_a_reentrant_lock_excludes_greenlets_without_patching(library: str, name: str) -> None:
    source = f"""
        import warnings; warnings.simplefilter("ignore")
        from {library} import sleep, spawn
        def add():
            with lock, lock:
                seen = count[0]
                sleep(0.001)
                count[0] = seen + 1
        lock, count = althing.connect(url).lock(name, reentrant=True), [0]
        for greenlet in [spawn(add) for _ in range(10)]:
            (getattr(greenlet, "get", None) or greenlet.wait)()
        print(count)
        """
    with script(source, "mem:", name) as process:
        assert process.communicate(timeout=TIMEOUT) == ("[10]\n", "")


@pytest.mark.parametrize("case", CASES)
@pytest.mark.parametrize("library", START)
def test_greenlets(library: str, case: str, redis_url: str, name: str) -> None:
    start = "import logging, time, warnings; warnings.simplefilter('ignore')"
    start += "; from contextlib import suppress"
    source = f"{start}\n{START[library]}\nclient = althing.connect(url)\n{dedent(CASES[case])}"
    with script(source, redis_url, name) as process:
        assert process.communicate(timeout=TIMEOUT) == ("", "")
    assert process.returncode == 0
