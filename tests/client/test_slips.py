"""A slip that would store or read something else than the program meant raises. Ordinary use works."""

import asyncio
import enum
import operator
import uuid
from datetime import UTC, datetime, timedelta

import pytest

import kvgossip
from kvgossip.runtime.settings import SettingsError
from tests.api.server import memory_node, serving
from tests.waiting import until

pytestmark = pytest.mark.filterwarnings("error::UserWarning")


Color = enum.Enum("Color", {"RED": "red"})
MixedColor = enum.Enum("MixedColor", {"RED": "red"}, type=str)


@pytest.mark.parametrize("name", ["ior", "isub", "iand", "ixor", "or_", "sub", "and_", "xor"])
def test_a_set_operator_rejects_only_a_string(client, name):
    apply, members = getattr(operator, name), client.sets[uuid.uuid4().hex]
    members.update(["a", "ada"])
    for operands in (members, "ada"), (members, b"ada"), ("ada", members):
        with pytest.raises(TypeError, match="characters"):
            apply(*operands)
    assert members == {"a", "ada"}
    assert set(apply(members, set("ada"))) == apply({"a", "ada"}, set("ada"))
    apply(members, ["ada"])


@pytest.mark.parametrize(
    "field", [b"user", Color.RED, MixedColor.RED, object(), ["a"]], ids=lambda field: type(field).__name__
)
def test_a_field_that_would_be_named_by_its_repr_is_rejected_by_reads_and_writes(client, field):
    fields = client.maps[uuid.uuid4().hex]
    fields[str(field)] = 1
    reads = fields.get, fields.pop, fields.__contains__, fields.__getitem__
    writes = (
        fields.add,
        fields.setdefault,
        lambda _: fields.set(field, 2),
        lambda _: fields.update([(field, 2)]),
    )
    for use in *reads, *writes:
        with pytest.raises(TypeError, match=r"str\(field\)"):
            use(field)
    assert fields.copy() == {str(field): 1}


def test_an_enum_whose_text_is_its_value_is_a_field(client):
    fields = client.maps[uuid.uuid4().hex]
    fields[enum.StrEnum("Size", {"BIG": "big"}).BIG] = fields[enum.IntEnum("Level", {"LOW": 1}).LOW] = 0
    fields[1, 2] = 0
    assert set(fields) == {"big", "1", "(1, 2)"}


def test_a_plain_enum_is_no_prefix(client):
    with pytest.raises(TypeError, match=r"prefix\.value"):
        client.delete_prefix(Color.RED)
    assert client.count(MixedColor.RED) == 0


@pytest.mark.parametrize("is_embedded", [False, True])
def test_asynchronous_collections_reject_slips_and_store_nothing(server, is_embedded):
    async def main():
        url = f"http://127.0.0.1:{server.port}"
        async with (
            kvgossip.Node(peer_listen="127.0.0.1:0") if is_embedded else kvgossip.AsyncClient(url) as kv
        ):
            fields = kv.maps[uuid.uuid4().hex]
            for option in "ttl", "replicas", "if_absent", "if_match":
                with pytest.raises(TypeError, match=f"has no option {option}"):
                    await fields.update({"a": 1}, **{option: 1})
            for source in {"a": 1, b"user": "ada"}, ("id", "ok"):
                with pytest.raises(TypeError):
                    await fields.update(source)
            await fields.update({"ttl": 60, 2: b"x"}, beta=True)
            assert await fields.copy() == {"ttl": 60, "2": b"x", "beta": True}
            with pytest.raises(TypeError, match="characters"):
                await kv.sets[uuid.uuid4().hex].union("ada")

    asyncio.run(main())


@pytest.mark.parametrize("path", ["/v1/kv", "/v1/kv/", "/proxy/v1/kv/app", "/v1/map"])
def test_a_url_with_the_path_of_a_key_is_rejected(path):
    with pytest.raises(kvgossip.SettingError, match="remove /v1/"):
        kvgossip.Client(f"http://node.test{path}")


@pytest.mark.parametrize("path", ["/", "/kv", "/api/v1", "/v1/kvgossip", "/v1/settings"])
def test_the_path_of_a_proxy_is_accepted(path):
    kvgossip.Client(f"http://node.test{path}")


def test_an_empty_data_directory_is_refused():
    with pytest.raises(SettingsError, match="data_dir is empty"):
        kvgossip.Node(data_dir="")


def test_an_empty_member_or_field_is_stored_without_a_warning(client):
    members, fields = client.sets[uuid.uuid4().hex], client.maps[uuid.uuid4().hex]
    for store in (members.add, lambda name: fields.set(name, ""), lambda name: fields.update({name: 1})):
        store("a")
        store("")
    assert "" in members
    assert fields.add("") == 2
    assert fields.pop("") == 2
    members.remove("")


def test_history_changes_all_keys_only_on_request():
    async def revert(url, to):
        async with kvgossip.AsyncClient(url) as kv:
            await kv.history.revert_prefix("", to, all_keys=True)

    with serving(memory_node()) as server, kvgossip.Client(url := f"http://127.0.0.1:{server.port}") as kv:
        kv.history.enable("", keep="1h", all_keys=True)
        kv.set("color", "red")
        before = datetime.now(UTC) + timedelta(milliseconds=5)
        until(lambda: datetime.now(UTC) > before + timedelta(milliseconds=5), "the clock has advanced")
        kv.set("color", "blue")
        for slip in (
            lambda: kv.history.revert_prefix("", before),
            lambda: kv.history.enable("", keep="1h", versions=1),
            lambda: kv.history.disable(""),
        ):
            with pytest.raises(ValueError, match="all_keys=True"):
                slip()
        assert len(kv.history.versions("color")) == 2
        for revert_all in (
            lambda: kv.history.revert_prefix("", before, all_keys=True),
            lambda: asyncio.run(revert(url, before)),
        ):
            kv.set("color", "blue")
            revert_all()
            assert kv.get("color") == "red"
