"""redis-py and django-redis in Sentinel mode. ``test_sentinel.py`` describes the arguments and the output."""

import itertools
import os
import sys
import threading
import time

import redis

program, *addresses = sys.argv[1:]
sentinels = [(host, int(port)) for host, port in (address.split(":") for address in addresses)]
timeout_s = float(os.environ.get("TIMEOUT_S", 0))
TIMEOUT = {"socket_timeout": timeout_s, "socket_connect_timeout": timeout_s} if timeout_s else {}
OPTIONS = {"password": os.environ["TOKEN"], "ssl": True, "ssl_ca_certs": os.environ["CA"], **TIMEOUT}


def report(line):
    os.write(1, f"{line}\n".encode())


def connect_redis_py():
    sentinel = redis.Sentinel(sentinels, sentinel_kwargs={**OPTIONS, "client_name": "shop"})
    return sentinel.master_for("shop", db=1, **OPTIONS)


def connect_django_redis():
    from django.conf import settings
    from django.core.cache import cache

    options = {
        "CLIENT_CLASS": "django_redis.client.SentinelClient",
        "CONNECTION_FACTORY": "django_redis.pool.SentinelConnectionFactory",
        "SENTINELS": sentinels,
        "SENTINEL_KWARGS": {**OPTIONS, "retry": None},  # redis-py 7 retries a dead sentinel for seconds
        "PASSWORD": OPTIONS["password"],
        "CONNECTION_POOL_KWARGS": {
            "connection_class": redis.SentinelManagedSSLConnection,
            "ssl_ca_certs": OPTIONS["ssl_ca_certs"],
            **TIMEOUT,
        },
    }
    backend = {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": "redis://mymaster/1", "TIMEOUT": None}
    settings.configure(
        CACHES={"default": {**backend, "OPTIONS": options, "KEY_FUNCTION": lambda key, *_: key}}
    )
    return cache


def subscribe(client):
    while True:
        try:
            with client.pubsub() as subscription:
                subscription.subscribe(f"app:{program}")
                while True:
                    message = subscription.get_message(timeout=TIMEOUT.get("socket_timeout"))
                    if message is None:  # messages flow all the time, so the node is frozen
                        break
                    if message["type"] == "message":
                        report(f"received {int(message['data'])}")
        except redis.RedisError:
            time.sleep(0.02)


def write(client):
    if program == "redis-py":
        threading.Thread(target=subscribe, args=(client,), daemon=True).start()
    for number in itertools.count():
        try:
            assert client.set(f"app:{program}:{number}", number)
            report(f"written {number}")
            if program == "redis-py":
                client.publish(f"app:{program}", number)
        except redis.RedisError as error:
            report(f"failed {error!r}")
        time.sleep(0.02)


def try_locks(client):
    for line in sys.stdin:
        try:
            before = client.info("server")["tcp_port"]
            outcome = "acquired" if client.set(line.strip(), 1, nx=True) else "refused"
            report(f"{outcome} {before} {client.info('server')['tcp_port']}")
        except redis.RedisError as error:
            report(f"failed {error!r}")


work = try_locks if "LOCKS" in os.environ else write
work(connect_redis_py() if program == "redis-py" else connect_django_redis())
