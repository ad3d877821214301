"""The tags that a node sets itself, to tell its peers facts that must not affect replication.

Peers would avoid a node that gossiped its slow disk as a health problem (``Member.troubles``), while a tag
changes nothing. The API reports these facts in fields of their own, and omits the tags.
"""

from kvgossip.model.member import TAGS_MAX, TEXT_BYTES_MAX, Member

Tags = tuple[tuple[str, str], ...]

PROFILE_KEY = "kvgossip.profile"
SLOW_DISK_TAG = ("kvgossip.disk", "slow")
_TAG_BYTES_MAX = TEXT_BYTES_MAX // 2
"""Tags of this size fit in a member record beside any name and addresses. ASCII tags never exceed it."""


def with_default(tags: Tags, default: tuple[str, str]) -> Tags:
    """Add a tag, unless ``tags`` has its key or leaves no room. A default must not get them rejected."""
    merged = tuple(sorted(dict((default, *tags)).items()))
    size = sum(len((key + value).encode(errors="replace")) for key, value in merged)
    return merged if len(merged) <= TAGS_MAX and size <= _TAG_BYTES_MAX else tags


def with_reserved(tags: Tags, profile: str | None, *, is_disk_slow: bool = False) -> Tags:
    """Return the user's ``tags`` with the reserved ones that apply."""
    tags = without_reserved(tags)
    if profile is not None:
        tags = with_default(tags, (PROFILE_KEY, profile))
    return with_default(tags, SLOW_DISK_TAG) if is_disk_slow else tags


def without_reserved(tags: Tags) -> Tags:
    return tuple(tag for tag in tags if tag[0] != PROFILE_KEY and tag != SLOW_DISK_TAG)


def profile_of(member: Member) -> str | None:
    """Return the member's ``--profile``, or None if it has announced none."""
    return dict(member.tags).get(PROFILE_KEY)
