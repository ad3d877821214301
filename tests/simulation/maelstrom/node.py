"""A sans-I/O Maelstrom node, which wraps the production ``Replica`` and an in-memory store.

Frames between nodes are base64-encoded in messages of type ``FRAME``. There are no connections: the ``init``
message lists all nodes, which become the seeds and are treated as connected. Commits complete immediately. A
node's data is lost with its process, which Maelstrom does not restart.

Maelstrom is Jepsen's workbench for distributed systems, which exchanges JSON messages with each node.
``__main__.py`` does that I/O, and ``workloads.py`` translates client requests into reads
and writes.
"""

from base64 import b64decode, b64encode
from random import Random

from kvgossip.config import Tuning
from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.ids import Address, Key, StartNumber
from kvgossip.replica.interface.effects import Commit, Done, Event, Notify, Now, Send
from kvgossip.replica.interface.identity import NodeProfile
from kvgossip.replica.interface.results import Ticket, WriteOutcomes, Written
from kvgossip.replica.replica import Replica
from kvgossip.replica.writes.operations import Write
from kvgossip.store.memory import MemoryStore
from tests.simulation.maelstrom.workloads import BadRequestError, Body, Json, Put, make_workload

FRAME = "kvgossip"
"""The type of the messages between nodes."""
ROWS_MAX = 1 << 30
NOT_SUPPORTED, CRASH = 10, 13
"""Error codes of Maelstrom's protocol. ``CRASH`` is indefinite: the operation may have happened."""

Message = dict[str, Json]


class MaelstromNode:
    """Consumes messages and timer ticks, and produces messages and log events."""

    def __init__(self, init: Message, *, workload: str, tuning: Tuning, rng: Random, now: Now) -> None:
        """Start the node from Maelstrom's ``init`` message. The reply is queued as an output."""
        body = _body_of(init)
        self._id = str(body["node_id"])
        peers = body["node_ids"]
        assert isinstance(peers, list)
        self._peers = {_address(str(peer)): str(peer) for peer in peers if peer != self._id}
        secret = ClusterSecret.derive("maelstrom", None)
        self._store = MemoryStore(secret.digest_seed)
        self._outputs: list[Message] = []
        self._events: list[Event] = []
        # The requests that await a write, by the ticket (request ID) that the replica returned for it.
        self._pending: dict[Ticket, tuple[Message, Put]] = {}
        self._next_message = 0
        address = _address(self._id)
        self._replica = Replica(
            NodeProfile(self._id, address, address, tuple(self._peers), tuning),
            store=self._store,
            secret=secret,
            rng=rng,
            start_number=StartNumber(rng.getrandbits(64)),
            now=now,
        )
        self._workload = make_workload(workload, self._id, self._rows)
        self._perform_effects(now)
        for peer in self._peers:
            self._replica.handle_connected(peer, now)
        self._perform_effects(now)
        self._reply(init, {"type": "init_ok"})

    # -- inputs

    def handle(self, message: Message, now: Now) -> None:
        """Handle a message from a client or another node."""
        body = _body_of(message)
        if body["type"] == FRAME:
            self._replica.receive(_address(str(message["src"])), b64decode(str(body["frame"])), now)
        elif body["type"] == "topology":  # ignored: every node talks to every other
            self._reply(message, {"type": "topology_ok"})
        else:
            self._handle_request(message, body, now)
        self._perform_effects(now)

    def handle_timer(self, now: Now) -> None:
        self._replica.handle_timer(now)
        self._perform_effects(now)

    # -- outputs

    def next_deadline_ms(self) -> int | None:
        return self._replica.next_deadline_ms()

    def take_outputs(self) -> list[Message]:
        taken, self._outputs = self._outputs, []
        return taken

    def take_events(self) -> list[Event]:
        """Events for the log."""
        taken, self._events = self._events, []
        return taken

    # -- private

    def _handle_request(self, message: Message, body: Body, now: Now) -> None:
        try:
            action = self._workload.handle(body)
        except (BadRequestError, KeyError) as error:
            self._reply(message, {"type": "error", "code": NOT_SUPPORTED, "text": str(error)})
            return
        if isinstance(action, Put):
            self._pending[self._replica.write([Write(action.key, action.value)], now)] = (message, action)
        else:
            self._reply(message, action)

    def _perform_effects(self, now: Now) -> None:
        while effects := self._replica.take_effects():
            for effect in effects:
                match effect:
                    case Send(to, data):
                        frame = b64encode(data).decode()
                        self._send(self._peers[to], {"type": FRAME, "frame": frame})
                    case Commit(batch):
                        self._store.write(batch)
                        self._replica.handle_committed(batch, now)
                    case Done():
                        self._finish_write(effect)
                    case Notify(Event() as event):
                        self._events.append(event)

    def _finish_write(self, done: Done) -> None:
        message, put = self._pending.pop(done.ticket)
        assert isinstance(done.result, WriteOutcomes)
        (outcome,) = done.result.per_change
        if isinstance(outcome, Written):
            self._reply(message, put.make_response(outcome))
        else:
            self._reply(message, {"type": "error", "code": CRASH, "text": str(outcome)})

    def _rows(self) -> list[tuple[Key, bytes]]:
        rows = self._replica.rows.scan(Key(b""), None, rows_max=ROWS_MAX, bytes_max=ROWS_MAX)
        return [
            (key, entry.value.body)
            for key, entry, _ in rows
            if isinstance(entry, LwwRegister) and entry.value is not None
        ]

    def _reply(self, message: Message, body: Body) -> None:
        self._send(str(message["src"]), body | {"in_reply_to": _body_of(message)["msg_id"]})

    def _send(self, to: str, body: Body) -> None:
        self._next_message += 1
        self._outputs.append({"src": self._id, "dest": to, "body": body | {"msg_id": self._next_message}})


def _address(node_id: str) -> Address:
    return Address(f"{node_id}:1")


def _body_of(message: Message) -> Body:
    body = message["body"]
    assert isinstance(body, dict)
    return body
