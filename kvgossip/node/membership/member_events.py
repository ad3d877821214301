"""Turns a change of the member table into an event, which says what has changed."""

from kvgossip.model.ids import format_id
from kvgossip.model.member import Member
from kvgossip.node.interface.effects import MemberEvent
from kvgossip.protocol.swim.member_table import MemberChange


def member_event(change: MemberChange) -> MemberEvent:
    member = change.member
    fields: dict[str, str | int] = {
        "peer": member.peer,
        "member": member.name,
        "replica": format_id(member.replica),
    }
    if change.kind == "changed":
        fields["changes"] = _describe(change)
    return MemberEvent(f"member-{change.kind}", fields, member, change.claim)


def _describe(change: MemberChange) -> str:
    if change.previous is None:  # only the claim has changed
        return "stopped: false -> true" if change.claim.is_stopped else "stopped: true -> false"
    old, new = _attributes(change.previous), _attributes(change.member)
    differences = [
        f"{name}: {old.get(name, 'none')} -> {new.get(name, 'none')}"
        for name in old | new
        if old.get(name) != new.get(name)
    ]
    # A Redis offer can have a new version and the same contents, if this node missed the one in between.
    return "; ".join(differences) or "redis: announced again"


def _attributes(member: Member) -> dict[str, str | int]:
    """Return the parts of a record whose changes are reported, without those that are unset."""
    attributes: dict[str, str | int] = {
        "name": member.name,
        "peer": member.peer,
        "api": member.api,
        "software": member.software,
        "zone": member.zone,
        "features": member.features,
        "troubles": ",".join(member.troubles),
        **{f"tags.{key}": repr(value) for key, value in member.tags},
    }
    if (redis := member.redis) is not None:
        advertised = [
            f"{service.decode(errors='backslashreplace')}={address}" if service else address
            for service, address in redis.advertised
        ]
        attributes |= {
            "redis.role": redis.role.name.lower().replace("_", "-"),
            "redis.term": redis.term,
            "redis.master": "shared" if redis.is_shared else "",
            "redis.listener": redis.listener,
            "redis.advertised": ",".join([*advertised, "..."] if redis.is_truncated else advertised),
        }
    return {name: value for name, value in attributes.items() if value != ""}
