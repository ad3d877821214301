"""Completes log events, so that they give both a peer's address (``peer``) and its name (``member``).

Most components know only one of the two. Neither is unique: a new node can take over an address, and nodes
can share a name. A running member is therefore preferred, and a field that is still ambiguous is left out.
"""

from collections.abc import Callable, Sequence

from kvgossip.model.ids import Address
from kvgossip.model.member import Member
from kvgossip.node.interface.effects import Event
from kvgossip.node.interface.status import MemberStatus

_NOT_ABOUT_MEMBERS = ("node-started", "peer-is-self", "cluster-differs")
"""Their ``peer`` is this node or one of another cluster, even if a member used to have that address."""


class PeerNames:
    def __init__(
        self, members: Callable[[], Sequence[MemberStatus]], resolve: Callable[[Address], Address]
    ) -> None:
        """``resolve`` maps a dialed address, such as a seed's, to the one that its node advertises."""
        self._members = members
        self._resolve = resolve

    def complete(self, event: Event) -> dict[str, str | int]:
        """Return the event's fields, with ``peer`` or ``member`` added if it has only the other.

        Such an event must be logged on the event loop, because this reads the member table.
        """
        fields = event.fields
        if ("peer" in fields) == ("member" in fields) or event.name in _NOT_ABOUT_MEMBERS:
            return fields
        if "peer" in fields:
            address = self._resolve(Address(str(fields["peer"])))
            members = self._find(lambda member: member.peer == address)
        else:
            members = self._find(lambda member: member.name == fields["member"])
        if len({(member.peer, member.name) for member in members}) != 1:
            return fields
        return {"peer": members[0].peer, "member": members[0].name, **fields}

    def _find(self, matches: Callable[[Member], bool]) -> list[Member]:
        found = [status for status in self._members() if not status.is_self and matches(status.member)]
        running = [status for status in found if status.state in ("alive", "suspect")]
        return [status.member for status in running or found]
