"""A node whose copy of the data is incomplete."""

import socket
from contextlib import contextmanager

import pytest

from kvgossip.replica.bootstrap import copy_progress, phases
from tests.resp.port import redis_port
from tests.waiting import until


@contextmanager
def interrupted(data_dir, **settings):
    """Run a node that was restarted while bootstrapping, and whose source is gone."""
    with redis_port(data_dir=data_dir) as port:
        port.http.call("PUT", "/v1/history/kv?prefix=&keep=1d")
        stage_meta = port.node.replica.group_commit.stage_meta
        redis = port.connect()
        redis.pipeline("SET k 1", "HSET h f 1", "SADD s m")
        port.http.loop.call_soon_threadsafe(stage_meta, phases.META_BOOTSTRAP, phases._STORED_COPYING)
        assert redis("SET k 1") == "OK"
    with socket.socket() as silent, pytest.MonkeyPatch.context() as patch:
        silent.bind(("127.0.0.1", 0))
        patch.setattr(copy_progress, "SOURCE_TIMEOUT_MS", 50)
        with redis_port(
            data_dir=data_dir, seeds=(f"127.0.0.1:{silent.getsockname()[1]}",), **settings
        ) as port:
            until(lambda: port.node.is_ready, "the node serves")
            patch.undo()
            assert port.node.replica.bootstrap.is_incomplete
            yield port
