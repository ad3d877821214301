"""Which embedded nodes are ephemeral by default, and how their own tags override that."""

import asyncio
from typing import Any

import pytest

from kvgossip import Node
from kvgossip.errors import EncodingError
from kvgossip.model.member import TAGS_MAX

KEY = "kvgossip.ephemeral"
FULL = {f"t{number:02}": "x" for number in range(TAGS_MAX)}


@pytest.mark.parametrize(
    ("settings", "is_ephemeral"),
    [
        ({"seeds": "127.0.0.1"}, True),
        ({"seeds": "localhost"}, True),
        ({"seeds": "[::1]:7701,127.0.0.2:7701"}, True),
        ({}, True),
        ({"peer_listen": "0.0.0.0:7701"}, False),
        ({"seeds": "127.0.0.1,192.0.2.1"}, False),
        ({"seeds": "kv.example"}, False),
        ({"seeds": "127.0.0.1", "node": "a"}, False),
        ({"seeds": "127.0.0.1", "data_dir": "data"}, False),
    ],
)
def test_only_an_unnamed_local_node_in_memory_is_ephemeral(
    settings: dict[str, Any], is_ephemeral: bool
) -> None:
    assert Node(cluster="app", **settings)._is_ephemeral_by_default() == is_ephemeral


@pytest.mark.parametrize(
    ("given", "at_start", "replacement", "afterward"),
    [
        ({}, {KEY: "true"}, {"role": "web"}, {KEY: "true", "role": "web"}),
        ({"role": "web"}, {KEY: "true", "role": "web"}, {KEY: "false"}, {KEY: "false"}),
        ({KEY: "false"}, {KEY: "false"}, {}, {}),
        (FULL, FULL, {}, {KEY: "true"}),
    ],
)
def test_default_tag_is_announced_unless_other_tags_override_it_or_leave_no_room(
    given: dict[str, str], at_start: dict[str, str], replacement: dict[str, str], afterward: dict[str, str]
) -> None:
    async def main() -> None:
        async with Node(peer_listen="127.0.0.1:0", tag=list(map("=".join, given.items()))) as embedded:
            node = embedded._caller.node
            with pytest.raises(EncodingError):
                node.set_tags((("", "x"),))
            assert dict(node.replica.members(node.now())[0].member.tags) == at_start
            node.set_tags(tuple(replacement.items()))
            assert dict(node.replica.members(node.now())[0].member.tags) == afterward

    asyncio.run(main())
