"""The client under the servers that people deploy, over http and https.

Every read returns its own key's value, and ``follow`` sees every change in every worker.
"""

import json
import os
import shutil
import signal
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

from kvgossip import Client
from kvgossip.lab.local_cluster import free_addresses
from tests.api.server import memory_node, serving
from tests.clients.environments import build_environment
from tests.security.certificates import write_authority, write_certificate
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.programs]

KEYS = 200
UWSGI = "uwsgi --http-socket {address} --virtualenv {venv} --module application:wsgi --need-app --processes 3"
UWSGI_GEVENT = f"{UWSGI} --enable-threads --gevent 20 --gevent-monkey-patch"
GUNICORN = "gunicorn --bind {address} --workers 3 --timeout 120"
SERVERS = {
    "uwsgi-prefork": f"{UWSGI} --master --enable-threads",
    "uwsgi-without-master": f"{UWSGI} --enable-threads",
    "uwsgi-threads": f"{UWSGI} --master --threads 4",
    "uwsgi-lazy-apps": f"{UWSGI} --master --threads 4 --lazy-apps",
    "uwsgi-gevent": f"{UWSGI_GEVENT} --master",
    "uwsgi-gevent-patched-early": f"{UWSGI} --master --gevent 20 --gevent-early-monkey-patch",
    **{
        f"gunicorn-{name}{preload.replace(' -', '')}": f"{GUNICORN} {worker}{preload} application:wsgi"
        for name, worker in {"sync": "-k sync", "gthread": "--threads 4", "gevent": "-k gevent"}.items()
        for preload in ("", " --preload")
    },
    "uvicorn": "uvicorn --port {port} --workers 2 --lifespan off --no-access-log application:asgi",
    "eventlet-forked": "python forking.py eventlet {port}",
    "gevent-forked": "python forking.py gevent {port}",
}
FLAG_SERVERS = {
    **{name: SERVERS[name] for name in ("uwsgi-gevent", "gunicorn-gevent", "gunicorn-gevent-preload")},
    "uwsgi-gevent-without-master": UWSGI_GEVENT,
    "uwsgi-gevent-lazy-apps": f"{UWSGI_GEVENT} --master --lazy-apps",
    "uwsgi-patch-without-gevent-loop": f"{SERVERS['uwsgi-prefork']} --gevent-monkey-patch",
    "uwsgi-patch-turned-off": f"{SERVERS['uwsgi-prefork']} --gevent 20 --ini patch_off.ini",
    "uwsgi-patch-turned-on": f"{SERVERS['uwsgi-prefork']} --gevent 20 --ini patch_on.ini",
    "gunicorn-gevent-with-own-patches": f"{SERVERS['gunicorn-gevent-preload']} -k worker.Worker",
    "gunicorn-gevent-provider-set-in-hook": f"{SERVERS['gunicorn-gevent']} --config hook.py",
    "gunicorn-gevent-flag-read-in-hook": f"{SERVERS['gunicorn-gevent-preload']} --config hook.py",
    "gunicorn-sync-with-gevent-imported": f"{SERVERS['gunicorn-sync-preload']} --config imports.py",
}
FLAG_SERVER_FILES = {
    "patch_off.ini": "[uwsgi]\ngevent-monkey-patch = false\n",
    "patch_on.ini": "[uwsgi]\ngevent-monkey-patch = True\n",
    "worker.py": """
from functools import partial
from gevent import monkey
from gunicorn.workers.ggevent import GeventWorker

class Worker(GeventWorker):
    def patch(self):
        monkey.patch_all = partial(monkey.patch_all, thread=False)
        super().patch()
""",
    "hook.py": """
from concurrent.futures import ThreadPoolExecutor

def post_fork(server, worker):
    from flags_application import evaluate

    evaluate()
    with ThreadPoolExecutor() as pool:
        pool.submit(evaluate).result()
""",
    "imports.py": "import gunicorn.workers.ggevent\n",
}
CHILD = """
import pathlib, signal

if not (child := os.fork()):
    while True:
        signal.pause()
pathlib.Path("child").write_text(str(child))
"""
POOL = """
import json, multiprocessing, sys
import application
from kvgossip import Conflict
from tests.waiting import until

def conflict(_):
    application.clients[0].set("0", "other", if_absent=True)

def wait_for(version):
    until(lambda: application.followers[0]["version"] == version)
    return version

if __name__ == "__main__":
    with multiprocessing.get_context(sys.argv[1]).Pool(3) as pool:
        results = pool.map(application.read, map(str, range(int(sys.argv[2]))), chunksize=1)
        application.clients[0].set("flags/version", "new")
        assert pool.map(wait_for, ["new"] * 6, chunksize=1) == ["new"] * 6
        try:
            pool.map(conflict, [0])
        except Conflict as error:
            print(json.dumps([[result["values"] for result in results], error.status]))
"""


@pytest.fixture(scope="module")
def environment(tmp_path_factory):
    """pyuwsgi is uWSGI as an extension module, which also works with a Python that has no shared library."""
    packages = ("pyuwsgi", "gunicorn[gevent]", "eventlet", "uvicorn", "openfeature-sdk")
    return build_environment(tmp_path_factory.mktemp("servers"), *packages)


@pytest.fixture
def variables(tmp_path):
    """The environment variables for an application that uses two nodes with the same keys."""
    for name in ("application.py", "forking.py"):
        shutil.copy(Path(__file__).with_name(name), tmp_path)
    encrypted = memory_node(tls_cert=write_certificate(tmp_path / "node.pem"))
    with serving(memory_node()) as plain, serving(encrypted) as secure:
        variables = {
            "KVGOSSIP_URLS": f"http://127.0.0.1:{plain.port} https://127.0.0.1:{secure.port}",
            "KVGOSSIP_CA_FILE": str(write_authority(tmp_path)),
        }
        store(variables, {"flags/version": "first", **{str(key): f"value {key}" for key in range(KEYS)}})
        yield variables


def store(variables, values):
    for url in variables["KVGOSSIP_URLS"].split():
        with Client(url, ca_file=variables["KVGOSSIP_CA_FILE"]) as client:
            batch = client.batch()
            for key, value in values.items():
                batch.set(key, value)
            batch.run()


@contextmanager
def running(command, environment, directory, variables):
    """Start a server, and yield a function that requests a key from it."""
    (address,) = free_addresses(1)
    arguments = command.format(
        address=address, port=address.partition(":")[2], venv=environment.directory
    ).split()
    log = directory / "log"

    def request(key):
        connection = HTTPConnection(address, timeout=DEADLINE_S)
        try:
            connection.request("GET", f"/{key}")
            response = connection.getresponse()
            assert response.status == 200, log.read_text()[-5_000:]
            return json.load(response)
        finally:
            connection.close()

    def is_responding():
        assert server.poll() is None, log.read_text()[-5_000:]
        with suppress(ConnectionError):
            return request(1)

    with log.open("w") as output:
        server = subprocess.Popen(
            [environment.program(arguments[0]), *arguments[1:]],
            cwd=directory,
            env={**os.environ, **variables},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    try:
        until(is_responding, "the server answers")
        yield request
    finally:
        with suppress(ProcessLookupError):
            os.killpg(server.pid, signal.SIGKILL)
        server.wait()


@pytest.mark.parametrize("name", SERVERS)
def test_every_worker_reads_its_own_values_and_follows_every_change(name, environment, variables, tmp_path):
    with running(SERVERS[name], environment, tmp_path, variables) as request, ThreadPoolExecutor(12) as pool:
        workers = set()

        def load():
            results = list(pool.map(request, range(KEYS)))
            assert [result["values"] for result in results] == [[f"value {key}"] * 2 for key in range(KEYS)]
            workers.update(result["pid"] for result in results)
            return results

        until(lambda: load() and len(workers) > 1, "several workers serve")
        for version in ("second", "third", "fourth"):
            store(variables, {"flags/version": version})
            for pid in workers:
                file = tmp_path / f"changes-{pid}"
                until(
                    lambda file=file, version=version: file.exists() and file.read_text().count(version) == 2,
                    f"worker {pid} is told of the {version} version",
                )
        known = set(workers)
        assert {flag for result in load() if result["pid"] in known for flag in result["flags"]} == {"fourth"}
    assert "Traceback" not in (tmp_path / "log").read_text()


def test_a_worker_that_uwsgi_starts_later_follows_the_current_values(environment, variables, tmp_path):
    """The master keeps the values of its start, and runs no thread that could hold the interpreter lock."""
    command = f"{UWSGI} --processes 1 --master --enable-threads"
    with running(command, environment, tmp_path, variables) as request:
        first = request(1)["pid"]
        master = int(Path(f"/proc/{first}/stat").read_text().rpartition(")")[2].split()[1])
        until(lambda: len(os.listdir(f"/proc/{master}/task")) == 1, "the master has one thread")
        store(variables, {"flags/version": "second"})
        os.kill(first, signal.SIGKILL)
        until(lambda: not Path(f"/proc/{first}").exists(), "the worker is gone")
        until(lambda: request(1)["flags"] == ["second"] * 2, "the new worker has the change")


@pytest.mark.parametrize("is_silent", [True, False], ids=["start-under-way", "node-down"])
@pytest.mark.parametrize(
    "name", ["uwsgi-prefork", "uwsgi-without-master", "gunicorn-sync-preload", "gunicorn-gevent-preload"]
)
def test_every_worker_gets_the_flags_of_a_node_that_starts_after_the_fork(
    name, is_silent, environment, tmp_path
):
    shutil.copy(Path(__file__).with_name("flags_application.py"), tmp_path)
    command = SERVERS[name].replace("application:", "flags_application:")
    with socket.socket() as placeholder:
        placeholder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        placeholder.bind(("127.0.0.1", 0))
        port = placeholder.getsockname()[1]
        if is_silent:
            placeholder.listen()
        url = f"http://localhost:{port}"
        with running(command, environment, tmp_path, {"KVGOSSIP_URL": url}) as request:
            assert request(1)["value"] is False
            with suppress(OSError):
                placeholder.shutdown(socket.SHUT_RDWR)
            placeholder.close()
            with serving(memory_node(), port=port), Client(url) as kv, ThreadPoolExecutor(12) as pool:
                kv.set("flags/ui", True)
                ready = set()

                def all_workers_are_ready():
                    results = pool.map(request, range(24))
                    ready.update(r["pid"] for r in results if (r["value"], r["status"]) == (True, "READY"))
                    return len(ready) == 3

                until(all_workers_are_ready, "all three workers return the flag")
    assert "Traceback" not in (tmp_path / "log").read_text()


@pytest.mark.parametrize("name", FLAG_SERVERS)
def test_a_worker_gets_every_change_of_a_flag_and_runs_its_handler(name, environment, tmp_path):
    """gevent's patches break a thread that already runs, but a worker that gets none must not await them."""
    shutil.copy(Path(__file__).with_name("flags_application.py"), tmp_path)
    for file, text in FLAG_SERVER_FILES.items():
        (tmp_path / file).write_text(text)
    command = FLAG_SERVERS[name].replace("application:", "flags_application:")
    command += " --processes 1" if name.startswith("uwsgi") else " --workers 1"
    with serving(memory_node()) as node, Client(url := f"http://localhost:{node.port}") as kv:
        kv.set("flags/ui", False)
        with running(command, environment, tmp_path, {"KVGOSSIP_URL": url}) as request:
            until(lambda: request(1)["status"] == "READY", "the provider is ready")
            changes = tmp_path / f"changes-{request(1)['pid']}"
            for count, value in enumerate([True, False, True], start=1):
                kv.set("flags/ui", value)
                until(
                    lambda count=count: changes.exists() and changes.read_text() == "ui\n" * count,
                    f"the handler gets change {count}",
                )
                assert request(1)["value"] is value


def test_a_worker_can_connect_after_its_loader_has_used_gevents_resolver(environment, variables, tmp_path):
    """The resolver's threads do not survive the fork, and a single lookup does not start another."""
    shutil.copy(Path(__file__).with_name("flags_application.py"), tmp_path)
    with (tmp_path / "flags_application.py").open("a") as file:
        file.write("api.set_provider_and_wait(Flags(Client()))\n")
    command = SERVERS["uwsgi-gevent-patched-early"].replace("application:", "flags_application:")
    url = variables["KVGOSSIP_URLS"].split()[0]
    with running(f"{command} --processes 1", environment, tmp_path, {"KVGOSSIP_URL": url}) as request:
        store(variables, {"flags/ui": True})
        until(lambda: request(1)["value"], "the worker gets the change")


@pytest.mark.parametrize(
    "command",
    [
        f"{UWSGI_GEVENT} --lazy-apps --processes 1",
        f"{UWSGI_GEVENT} --lazy-apps --processes 1 --master",
        f"{SERVERS['gunicorn-gevent']} --workers 1 --config hook.py",
    ],
    ids=["uwsgi-without-master", "uwsgi", "gunicorn"],
)
def test_a_child_of_a_worker_does_not_wait_for_the_workers_patches(command, environment, variables, tmp_path):
    with (tmp_path / "application.py").open("a") as file:
        file.write(CHILD)
    (tmp_path / "hook.py").write_text("def post_fork(server, worker):\n    import application\n")
    with running(command, environment, tmp_path, variables):
        changes = tmp_path / f"changes-{(tmp_path / 'child').read_text()}"
        store(variables, {"flags/version": "second"})
        until(lambda: changes.exists() and changes.read_text().count("second") == 2, "the child is told")


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_a_multiprocessing_pool_gets_values_changes_and_errors(method, environment, variables, tmp_path):
    (tmp_path / "pool.py").write_text(POOL)
    values, status = json.loads(environment.run("pool.py", method, str(KEYS), cwd=tmp_path, env=variables))
    assert values == [[f"value {key}"] * 2 for key in range(KEYS)]
    assert status == 412
