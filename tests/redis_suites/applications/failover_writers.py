"""An application that writes through redis-py's failover client: python failover_writers.py WRITERS URL...

The first URL is the preferred endpoint. In round N, writer W sets ``key:W:N`` to ``W:N``, increments
``counter``, and adds ``W:N`` to ``members``. A writer stops at the first error that the client raises.

Each line on stdin asks for a line of JSON with the progress. When stdin is closed, the writers finish their
rounds, and a last such line is printed.
"""

import json
import sys
import time
from threading import Event, Lock, Thread

from redis.backoff import ConstantBackoff
from redis.multidb.client import MultiDBClient
from redis.multidb.config import DatabaseConfig, MultiDbConfig
from redis.retry import Retry

DURATION_S_MAX = 300
TIMEOUT_S = 60  # long enough that a busy machine does not look like a failed node


def connect(urls: list[str]) -> MultiDBClient:
    timeouts = {"socket_timeout": TIMEOUT_S, "socket_connect_timeout": TIMEOUT_S}
    config = MultiDbConfig(
        databases_config=[
            DatabaseConfig(from_url=url, weight=1 / rank, client_kwargs=dict(timeouts))
            for rank, url in enumerate(urls, start=1)
        ],
        # A health check triggers the failover, so the retries of a command must outlast its interval.
        command_retry=Retry(ConstantBackoff(0.1), retries=10 * TIMEOUT_S),
        health_check_interval=0.2,
        health_check_probes=1,
        health_check_timeout=TIMEOUT_S,
        auto_fallback_interval=0.5,
    )
    client = MultiDBClient(config)
    client.initialize()
    return client


def main() -> None:
    count, urls = int(sys.argv[1]), sys.argv[2:]
    client, stopping, lock = connect(urls), Event(), Lock()
    deadline_s = time.monotonic() + DURATION_S_MAX
    rounds_by_writer = [0] * count
    rounds_by_url = dict.fromkeys(urls, 0)
    errors: list[str] = []

    def write(writer: int) -> None:
        try:
            while not stopping.is_set() and time.monotonic() < deadline_s:
                name = f"{writer}:{rounds_by_writer[writer]}"
                client.set(f"key:{name}", name)
                client.incr("counter")
                client.sadd("members", name)
                with lock:
                    rounds_by_writer[writer] += 1
                    rounds_by_url["redis://{host}:{port}".format_map(client.get_connection_kwargs())] += 1
        except Exception as error:
            errors.append(repr(error))

    def report() -> None:
        with lock:
            progress = {"by_writer": rounds_by_writer, "by_url": rounds_by_url, "errors": errors}
            print(json.dumps(progress), flush=True)

    writers = [Thread(target=write, args=(writer,)) for writer in range(count)]
    for thread in writers:
        thread.start()
    for _ in sys.stdin:
        report()
    stopping.set()
    for thread in writers:
        thread.join()
    report()
    client.close()


if __name__ == "__main__":
    main()
