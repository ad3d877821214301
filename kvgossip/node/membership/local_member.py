"""Who this node is to others: its member record and its Hello."""

from dataclasses import replace
from random import Random

import kvgossip
from kvgossip.model.ids import Address
from kvgossip.model.member import Member
from kvgossip.node.interface.identity import Identity, NodeProfile
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.wire.messages import ReplicaInfo


class LocalMember:
    """The identity of this start, and its renewal when the directory turns out to be a copy."""

    def __init__(
        self, identity: Identity, group_commit: GroupCommit, profile: NodeProfile, rng: Random
    ) -> None:
        self.identity = identity
        self._group_commit = group_commit
        self._profile = profile
        self._rng = rng

    def stage(self) -> None:
        """Write the identity with the next batch."""
        for name, data in self.identity.records().items():
            self._group_commit.stage_meta(name, data)

    def replace_replica_id(self) -> None:
        """Be another member from now on."""
        self.identity = self.identity.with_new_replica_id(self._rng)
        self.stage()

    def set_addresses(self, peer: Address, api: str) -> None:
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

    def replica_info(self) -> ReplicaInfo:
        """What a Hello says of this node."""
        identity = self.identity
        counter = self._group_commit.committed_clock.max_counter(identity.replica)
        return ReplicaInfo(identity.replica, identity.generation, identity.start_number, counter)
