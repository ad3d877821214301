"""Who this node is to others: its member record and its Hello."""

from dataclasses import replace
from random import Random

import kvgossip
from kvgossip.model.ids import Address
from kvgossip.model.member import Member
from kvgossip.node.interface.identity import Identity, NodeProfile
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.wire.messages import Known


class LocalMember:
    """The identity of this start, and its renewal when the directory turns out to be a copy."""

    def __init__(self, identity: Identity, staging: GroupCommit, profile: NodeProfile, rng: Random) -> None:
        self.identity = identity
        self._staging = staging
        self._profile = profile
        self._rng = rng

    def stage(self) -> None:
        """Write the identity with the next batch."""
        for name, data in self.identity.records().items():
            self._staging.stage_meta(name, data)

    def renew(self) -> None:
        """Be another member from now on."""
        self.identity = self.identity.renewed(self._rng)
        self.stage()

    def move(self, peer: Address, api: str) -> None:
        """Others reach this node at these addresses from now on."""
        self._profile = replace(self._profile, peer=peer, api=api)

    def record(self) -> Member:
        return Member(
            replica=self.identity.replica,
            generation=self.identity.generation,
            version=1,
            name=self._profile.name,
            peer=self._profile.peer,
            api=self._profile.api,
            software=kvgossip.__version__,
            zone=self._profile.zone,
            tags=self._profile.tags,
        )

    def known(self) -> Known:
        """What a Hello says of this node."""
        identity = self.identity
        counter = self._staging.committed_clock.greatest(identity.replica)
        return Known(identity.replica, identity.generation, identity.start_number, counter)
