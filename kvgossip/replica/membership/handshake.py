"""Runs the Hello handshake with each peer, and holds back data until it is complete.

The handshake is complete once each side has the other's report of what it knows about the receiver. No data
is sent before then, because the report may reveal that a data directory is a *clone*: a copy that shares its
replica ID with the original, and would issue the same dots for different writes. A push to a new peer is
therefore buffered, and a Hello is sent instead. SWIM's own messages carry no data, so they never wait.

``AddressBook`` keeps the progress of the handshake with each address.
"""

from dataclasses import replace
from random import Random
from typing import NamedTuple

from msgspec import structs

import kvgossip
from kvgossip.model.ids import Address
from kvgossip.model.member import AccountMode, Member, MemberState, SuspensionCause
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.identity import Identity, NodeProfile
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.cluster_check import ClusterCheck
from kvgossip.replica.membership.copied_directory import CopiedDirectory
from kvgossip.replica.membership.swim.address_book import AddressBook, indicates_clone, needs_response
from kvgossip.replica.membership.swim.membership import Membership
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.wire import messages
from kvgossip.wire.messages import ReplicaInfo

META_ACCOUNTS = "accounts"
"""The ``AccountMode`` as one byte if it is replicated, and otherwise 0. A ``SuspensionCause`` may follow."""
META_ADDRESS = "address"
"""The peer address that this node last advertised."""
BUFFERED_MESSAGES_MAX = 32
"""How many messages are buffered per address until the handshake completes.

Further messages are dropped, and the components that sent them retry.
"""

MEMBER_TABLE_MESSAGES = (messages.MemberSyn, messages.MemberAck, messages.MemberAck2, messages.MemberNews)
MEMBER_MESSAGES = (messages.Ping, messages.Ack, messages.PingReq, messages.Nack, *MEMBER_TABLE_MESSAGES)
AGGREGATE_MESSAGES = (messages.AggregatePush, messages.AggregateAnswer)
PRE_HANDSHAKE_MESSAGES = (messages.Hello, *MEMBER_MESSAGES, *AGGREGATE_MESSAGES)
"""The messages that may be sent before the Hello handshake is complete. None of them carries data."""


def encode_account_mode(mode: AccountMode, cause: SuspensionCause) -> bytes:
    """Return the record ``META_ACCOUNTS``."""
    return bytes([mode if mode.is_replicated else AccountMode.UNKNOWN, *([cause] if cause else [])])


class HelloOutcome(NamedTuple):
    is_new: bool
    """True if the sender is new at its address or has restarted."""
    clone_reason: str | None = None
    """The evidence, if any, that this node's data directory is a copy of another."""


class LocalMember:
    """This node as its peers know it. The identity is replaced if the data directory is a clone."""

    def __init__(
        self, identity: Identity, group_commit: GroupCommit, profile: NodeProfile, rng: Random
    ) -> None:
        self.identity = identity
        self._group_commit = group_commit
        self._profile = profile
        self._rng = rng
        mode, cause = (group_commit.find_meta(META_ACCOUNTS) or b"").ljust(2, b"\0")[:2]
        self.account_mode, self.suspension_cause = AccountMode(mode), SuspensionCause(cause)
        self.accounts_digest = 0
        stored_address = group_commit.find_meta(META_ADDRESS)
        self.former_address = Address(stored_address.decode(errors="replace")) if stored_address else None

    def set_account_mode(self, mode: AccountMode, cause: SuspensionCause) -> None:
        """Change the mode. It is staged at once, so no row that arrives later is durable before it."""
        if (mode, cause) != (self.account_mode, self.suspension_cause):
            if self.suspension_cause:
                self._group_commit.stage_meta(META_ACCOUNTS, None)
            self.account_mode, self.suspension_cause = mode, cause
            self.stage()

    @property
    def has_unconfirmed_backup(self) -> bool:
        return self.account_mode.is_replicated and self.suspension_cause is SuspensionCause.BACKUP

    def stage(self) -> None:
        if self.account_mode.is_replicated or self.suspension_cause:
            record = encode_account_mode(self.account_mode, self.suspension_cause)
            self._group_commit.stage_meta(META_ACCOUNTS, record)
        self._group_commit.stage_meta(META_ADDRESS, self._profile.peer.encode())
        for name, data in self.identity.records().items():
            self._group_commit.stage_meta(name, data)

    def replace_replica_id(self) -> None:
        self.identity = self.identity.with_new_replica_id(self._rng)
        self.stage()

    def set_addresses(self, peer: Address, api: str) -> None:
        self._profile = replace(self._profile, peer=peer, api=api)
        self.stage()

    def record(self) -> Member:
        return Member(
            replica=self.identity.replica,
            generation=self.identity.generation,
            version=1,  # the revision of this record, not of the software
            name=self._profile.name,
            peer=self._profile.peer,
            api=self._profile.api,
            software=kvgossip.__version__,
            zone=self._profile.zone,
            tags=self._profile.tags,
            account_mode=self.account_mode,
            accounts_digest=self.accounts_digest,
        )

    def replica_info(self) -> ReplicaInfo:
        """Return this node's identity for a Hello, with the highest dot counter issued under its replica ID.

        A peer that knows a different process with this replica ID, and the same or a higher generation,
        proves that another copy of this data directory has been running.
        """
        identity = self.identity
        counter = self._group_commit.committed_clock.max_counter(identity.replica)
        return ReplicaInfo(identity.replica, identity.generation, identity.start_number, counter)


class Handshake:
    """The gate through which all messages to and from peers pass."""

    def __init__(
        self,
        local_member: LocalMember,
        address_book: AddressBook,
        membership: Membership,
        cluster_check: ClusterCheck,
        copied_directory: CopiedDirectory,
        outbox: Outbox,
    ) -> None:
        self._local_member = local_member
        self._address_book = address_book
        self._membership = membership
        self._cluster_check = cluster_check
        self._copied_directory = copied_directory
        self._cluster = cluster_check.local_cluster
        self._outbox = outbox
        self._buffered: dict[Address, list[messages.Message]] = {}

    def send_hello(self, to: Address) -> None:
        """Start the handshake, as on every new connection."""
        self._address_book.greet(to, self._local_member.replica_info())

    def request_hello(self, to: Address) -> None:
        """Send a Hello that the peer responds to even if the handshake is already complete."""
        hello = self._address_book.hello_for(to, self._local_member.replica_info())
        # Pretend that the peer's half of the handshake is missing, so that the peer repeats it.
        self._outbox.send(to, structs.replace(hello, has_receiver_report=False))

    def receive_hello(self, sender: Address, hello: messages.Hello, now: Now) -> HelloOutcome:
        """Admit or reject the sender, and send its buffered messages once the handshake is complete."""
        if not self._copied_directory.screen(sender, hello):
            return HelloOutcome(is_new=False)
        local = self._local_member.replica_info()
        if hello.sender.replica == local.replica:
            return HelloOutcome(is_new=False, clone_reason=f"the node at {sender} has the same replica ID")
        member = self._local_member
        is_quarantined = hello.requires_accounts and member.has_unconfirmed_backup
        is_admitted = self._cluster_check.admit(
            sender,
            hello,
            local.start_number,
            now,
            is_quarantined=is_quarantined,
            is_at_stopped_address=self._membership.is_stopped_address(sender),
        )
        if hello.requires_accounts and sender not in self._cluster_check.foreign_nodes.addresses:
            member.set_account_mode(max(member.account_mode, AccountMode.SUSPENDED), member.suspension_cause)
        if not is_admitted:
            if self._cluster.will_notify(sender):
                # This node is switching clusters, and will greet the sender once the switch is on disk.
                self._address_book.forget(sender)  # responding now would start the handshake twice
            else:
                self._address_book.reject(sender, hello, local)
            return HelloOutcome(is_new=False)
        clone_reason = None
        if hello.receiver is not None and indicates_clone(local, hello.receiver):
            clone_reason = f"the node at {sender} knows a later state of this replica"
        is_new = self._address_book.handle_hello(sender, hello, local)
        if is_new:
            self._membership.handle_handshake(sender, hello.sender.replica)
            self._membership.conflicts.handle_admitted(sender, hello.sender)
        # The address book responds only if the sender asks for it. An admitted sender with another cluster ID
        # must get a Hello in any case, so that it can adopt this node's ID.
        if hello.cluster != self._cluster.identity.id and not needs_response(hello, local):
            self.send_hello(sender)
        if self._address_book.is_handshake_complete(sender):
            for message in self._buffered.pop(sender, ()):
                self._outbox.send(sender, message)
        return HelloOutcome(is_new, clone_reason)

    def refuse_outdated(self, address: Address, hello: messages.Hello | None, now_ms: int) -> None:
        """Refuse an outdated peer, and undo any handshake with an earlier process at its address.

        No response is sent, because the peer would respond to that in turn.
        """
        name = "" if hello is None else hello.name
        self._cluster_check.outdated_peers.record(address, name, now_ms, is_logged=hello is None)
        self._cluster_check.foreign_nodes.remove(address)
        self._address_book.forget(address)
        self.discard_buffered(address)
        table = self._membership.table
        for peer in table.live():
            if peer.address == address:
                table.declare(peer.member.replica, MemberState.DOWN)

    def accepts(self, sender: Address, message: messages.Message) -> bool:
        """Return True if the handshake with ``sender`` is far enough along for this message."""
        if isinstance(message, PRE_HANDSHAKE_MESSAGES):
            return self._address_book.replica_at(sender) is not None
        return self._address_book.is_handshake_complete(sender)

    def outgoing(self, to: Address, message: messages.Message) -> list[messages.Message]:
        """Return the messages to send now. A Hello goes first, and data waits for the handshake.

        Nothing is sent to this node's own address. A node that loses its data directory returns under a new
        replica ID, so the member table may still list the old ID as a peer at that address.
        """
        if to == self._membership.table.local_member.peer or not self._copied_directory.may_send(to):
            return []
        if isinstance(message, messages.Hello):
            return [self._with_cluster_info(to, message)]
        if self._cluster_check.outdated_peers.is_refused(to):
            return [self._new_hello(to)]  # the response shows whether it has been upgraded
        if isinstance(message, PRE_HANDSHAKE_MESSAGES):
            # A Hello normally precedes only the first message to an address (``is_unknown``). A seed may
            # respond under another address, so it is greeted for as long as no replica is known at ``to``.
            is_unidentified_seed = (
                self._address_book.replica_at(to) is None and to in self._cluster_check.contact_addresses
            )
            if self._address_book.is_unknown(to) or is_unidentified_seed:
                return [self._new_hello(to), message]
            return [message]
        if self._address_book.is_handshake_complete(to):
            return [message]
        buffered = self._buffered.setdefault(to, [])
        if len(buffered) < BUFFERED_MESSAGES_MAX:
            buffered.append(message)
        return [self._new_hello(to)]

    def discard_buffered(self, address: Address) -> None:
        self._buffered.pop(address, None)

    def discard_all_buffered(self) -> None:
        self._buffered.clear()

    def check_invariants(self) -> None:
        for address, buffered in self._buffered.items():
            assert len(buffered) <= BUFFERED_MESSAGES_MAX
            assert not self._address_book.is_handshake_complete(address), (
                "messages are still buffered after the handshake"
            )
        for address in self._cluster_check.foreign_nodes.addresses:
            assert self._address_book.replica_at(address) is None, "a foreign node was admitted"

    def _new_hello(self, to: Address) -> messages.Hello:
        hello = self._address_book.hello_for(to, self._local_member.replica_info())
        return self._with_cluster_info(to, hello)

    def _with_cluster_info(self, to: Address, hello: messages.Hello) -> messages.Hello:
        hello = structs.replace(
            hello,
            requires_accounts=self._local_member.account_mode.is_replicated,
            seeks_stopped_member=self._membership.is_stopped_address(to)
            and not self._cluster_check.is_contact(to),
        )
        return self._cluster_check.add_cluster_info(hello, to, self._address_book.replica_at(to))
