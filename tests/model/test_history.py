"""The formats of the history, and its rules on random histories of a model register."""

from contextlib import suppress
from random import Random

import pytest

from kvgossip.errors import EncodingError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.value import Value
from kvgossip.model.history.conflicts import find_losers
from kvgossip.model.history.point_in_time import UnknownReason, versions_at
from kvgossip.model.history.policy import encode_policy, policy_key, purge_key
from kvgossip.model.history.record import (
    Parent,
    Record,
    Retention,
    Source,
    VersionId,
    decode_record,
    encode_record,
    record_key,
)
from kvgossip.model.ids import check_key

RETENTION = Retention(1_000, 100, Dot(9, 1))
RECORD = Record(
    VersionId(5 << 16, Dot(1, 2)),
    Source.WRITE,
    Value(b"v", "a/b", 7),
    RETENTION,
    "n",
    "ada",
    (Parent(VersionId(4, Dot(3, 1)), True),),
    unknown_parents_until=2,
    record_count=3,
)
ROW_KEY = record_key(b"\1k", RECORD.id, RECORD.source)


def test_the_bytes_are_pinned():
    assert ROW_KEY.hex() == "06016bff00000000000500000000000000000001000000000000000200"
    assert encode_record(RECORD).hex() == "010000001b9ca16ea3616461a3612f6207c29194040301c30203cd03e864090176"
    assert (policy_key(b"\1p"), purge_key(b"\2k")) == (b"\7\1p", b"\x08\2k")
    assert encode_policy(1, 2, 3).hex() == "0000000000000001000000020000000000000003" + "00" * 16


@pytest.mark.parametrize("record", [RECORD, RECORD.purged(), RECORD._replace(value=None, parents=())])
def test_record_round_trips(record):
    assert decode_record(ROW_KEY, encode_record(record)) == record


@pytest.mark.slow
def test_any_bytes_decode_or_raise_an_encoding_error():
    rng, data = Random(1), encode_record(RECORD)
    for _ in range(20_000):
        garbled = bytearray(data[: rng.choice((len(data), rng.randrange(1, len(data))))])
        garbled[rng.randrange(len(garbled))] = rng.randrange(256)
        with suppress(EncodingError):
            record = decode_record(ROW_KEY, bytes(garbled))
            assert decode_record(ROW_KEY, encode_record(record)) == record


@pytest.mark.parametrize(
    "raw",
    [b"\6\1k", ROW_KEY[:-1] + b"\3", b"\6\3" + ROW_KEY[2:], b"\6\1\xfe" + ROW_KEY[3:], b"\7", b"\x08\1"],
)
def test_malformed_row_key_is_rejected(raw):
    assert check_key(ROW_KEY) and check_key(b"\7\1") and check_key(b"\x08\2k")  # noqa: PT018
    with pytest.raises(EncodingError):
        check_key(raw)


def random_history(rng):
    """Three nodes write one register, and now and then merge it. Their clocks differ."""
    current, records = [None] * 3, {}
    for step in range(1, rng.randrange(3, 14)):
        node, other = rng.sample(range(3), 2)
        if rng.random() < 0.5:
            current[node] = max(filter(None, (current[node], current[other])), default=None)
        old = current[node]
        timestamp = max(10 * step + rng.randrange(-9, 30), old.timestamp + 1 if old else 1)
        current[node] = version = VersionId(timestamp, Dot(node + 1, step))
        parents = () if old is None else (Parent(old, records[old].value is not None),)
        value = None if rng.random() < 0.3 else Value(b"%d" % step)
        records[version] = Record(version, Source.WRITE, value, RETENTION, parents=parents)
    return records


def ancestors(records, version):
    parents = records[version].parents
    return {parents[0].id, *ancestors(records, parents[0].id)} if parents else set()


@pytest.mark.slow
def test_with_all_records_exactly_the_overwritten_leaves_have_lost():
    rng, lost_count = Random(2), 0
    for _ in range(2_000):
        records = random_history(rng)
        leaves = records.keys() - {
            ancestor for version in records for ancestor in ancestors(records, version)
        }
        assert find_losers(records).keys() == leaves - {max(records)}
        lost_count += len(leaves) - 1
    assert lost_count > 1_000


@pytest.mark.slow
def test_with_records_missing_or_late_no_ancestor_of_any_record_is_reported_as_lost():
    rng = Random(3)
    for _ in range(5_000):
        records = random_history(rng)
        subset = {
            version: record if rng.random() < 0.8 else record._replace(source=Source.LATE, parents=())
            for version, record in records.items()
            if rng.random() < 0.8
        }
        for loser, winner in find_losers(subset).items():
            assert loser < winner
            assert not any(loser in ancestors(records, version) for version in subset)


@pytest.mark.slow
def test_point_in_time_read_is_correct_or_reported_as_unknown():
    rng, unknown_count = Random(4), 0
    for _ in range(5_000):
        records, until = random_history(rng), rng.randrange(150)
        earlier = [version for version in records if version.timestamp <= until]
        expected = records[max(earlier)].value if earlier else None
        trimmed = rng.choice((0, rng.randrange(len(records))))
        kept = {version: records[version] for version in sorted(records)[trimmed:]}
        found = versions_at(kept, until, is_multi_value=False, is_trimmed=trimmed > 0)
        if isinstance(found, UnknownReason):
            assert trimmed >= len(earlier) and trimmed  # noqa: PT018
            unknown_count += 1
        else:
            assert (found[0].value if found else None) == expected
    assert unknown_count > 100
