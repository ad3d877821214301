"""The tags that a node sets itself, to tell its peers facts that must not affect replication.

Peers would avoid a node that gossiped its slow disk as a health problem (``Member.health_problems``), while a
tag changes nothing. The API omits these tags.
"""

from contextlib import suppress
from pathlib import Path

from kvgossip.model.member import HOST_NAME_TAG, INNER_TAG, TAGS_MAX, TEXT_BYTES_MAX, Member
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.settings import default_node_name

Tags = tuple[tuple[str, str], ...]

PROFILE_KEY = "kvgossip.profile"
SLOW_DISK_TAG = ("kvgossip.disk", "slow")
_TAG_BYTES_MAX = TEXT_BYTES_MAX // 2
"""Tags of this size fit in a member record beside any name and addresses. ASCII tags never exceed it."""
_HOSTS_FILE = Path("/etc/hosts")


def is_named_after_host(name: str) -> bool:
    """Return True if ``name`` is the host name, unless a container runtime has assigned that.

    Docker, Podman and Kubernetes mount a hosts file that lists such a name at the container's address. A
    container on the host's network gets a copy of the host's file instead.
    """
    if name != default_node_name():
        return False
    with suppress(OSError):
        if _HOSTS_FILE.stat().st_dev != _HOSTS_FILE.parent.stat().st_dev:
            lines = (line.partition("#")[0].split() for line in _HOSTS_FILE.read_text("latin-1").splitlines())
            return all(Endpoint(words[0], 0).is_loopback for words in lines if name in words[1:])
    return True


def with_default(tags: Tags, default: tuple[str, str]) -> Tags:
    """Add a tag, unless ``tags`` has its key or leaves no room. A default must not get them rejected."""
    merged = tuple(sorted(dict((default, *tags)).items()))
    size = sum(len((key + value).encode(errors="replace")) for key, value in merged)
    return merged if len(merged) <= TAGS_MAX and size <= _TAG_BYTES_MAX else tags


def with_reserved(tags: Tags, profile: str | None, *, is_host_name: bool, is_disk_slow: bool = False) -> Tags:
    """Return the user's ``tags`` with the reserved ones that apply."""
    tags = without_reserved(tags)
    if is_host_name:
        tags = with_default(tags, HOST_NAME_TAG)
    if profile is not None:
        tags = with_default(tags, (PROFILE_KEY, profile))
    return with_default(tags, SLOW_DISK_TAG) if is_disk_slow else tags


def without_reserved(tags: Tags) -> Tags:
    reserved = (SLOW_DISK_TAG, HOST_NAME_TAG, INNER_TAG)
    return tuple(tag for tag in tags if tag[0] != PROFILE_KEY and tag not in reserved)


def profile_of(member: Member) -> str | None:
    """Return the member's ``--profile``, or None if it has announced none."""
    return dict(member.tags).get(PROFILE_KEY)
