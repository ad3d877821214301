"""Canonical on-disk encoding of a cluster member's record.

``since`` is when the member went down or left. The other fields are those of ``model/member.py``.

    row = format state tag-count replica generation version incarnation since features (length text)*

The texts are the name, the addresses for nodes (``peer``) and for clients (``api``), the software version and
the zone, followed by the key and value of each tag. Load, health problems and the Merkle root change
constantly and are not persisted. Any input either decodes to a row or raises ``EncodingError``.
"""

import struct

from kvgossip.errors import EncodingError
from kvgossip.model.encoding.fields import require, require_format
from kvgossip.model.ids import Address, Generation, ReplicaId
from kvgossip.model.member import TAGS_MAX, Member, MemberClaim, MemberRow, MemberState

MEMBER_FORMAT = 2

_HEADER = struct.Struct(">BBBQIQIQH")
_LENGTH = struct.Struct(">H")
_FIXED_TEXTS = 5


def encode_member(row: MemberRow) -> bytes:
    member, claim = row.member, row.claim
    header = _HEADER.pack(
        MEMBER_FORMAT,
        claim.state,
        len(member.tags),
        member.replica,
        claim.generation,
        member.version,
        claim.incarnation,
        row.since_wall_ms,
        member.features,
    )
    tag_texts = [text for tag in member.tags for text in tag]
    texts = (member.name, member.peer, member.api, member.software, member.zone, *tag_texts)
    return header + b"".join(_encode_text(text) for text in texts)


def decode_member(data: bytes) -> MemberRow:
    """Raises ``EncodingError`` if ``data`` is not the row of a member."""
    try:
        return _decode(data)
    except (struct.error, UnicodeDecodeError, ValueError, IndexError) as error:
        raise EncodingError(f"the member record is truncated or corrupt: {error}") from None


def _decode(data: bytes) -> MemberRow:
    require_format(data[0], MEMBER_FORMAT, "member")
    _, state, tag_count, replica, generation, version, incarnation, since, features = _HEADER.unpack_from(
        data
    )
    require(tag_count <= TAGS_MAX, f"{tag_count} tags: at most {TAGS_MAX} are allowed")
    end = _HEADER.size
    texts: list[str] = []
    for _ in range(_FIXED_TEXTS + 2 * tag_count):
        text, end = _decode_text(data, end)
        texts.append(text)
    require(end == len(data), "trailing bytes after the member record")
    name, peer, api, software, zone, *tag_texts = texts
    member = Member(
        ReplicaId(replica),
        Generation(generation),
        version,
        name,
        Address(peer),
        api,
        software,
        zone,
        features,
        tuple(zip(tag_texts[::2], tag_texts[1::2], strict=True)),
    )
    claim = MemberClaim(Generation(generation), incarnation, MemberState(state))
    member.check()
    claim.check()
    return MemberRow(member, claim, since)


def _encode_text(text: str) -> bytes:
    raw = text.encode()
    return _LENGTH.pack(len(raw)) + raw


def _decode_text(data: bytes, start: int) -> tuple[str, int]:
    (length,) = _LENGTH.unpack_from(data, start)
    end = start + _LENGTH.size + length
    require(end <= len(data), "a string is longer than the record")
    return data[start + _LENGTH.size : end].decode(), end
