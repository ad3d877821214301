"""Two manual replicas that run anti-entropy only on request."""

from kvgossip.replica.interface.effects import Send
from kvgossip.wire import codec, messages
from tests.replica.manual_replica import QUIET, ManualReplica, run, start_cluster


def two_nodes() -> list[ManualReplica]:
    return start_cluster(2, 2_000, seeds=["n1"], tuning=QUIET)


def exchange(initiator: ManualReplica, responder: ManualReplica) -> None:
    """Run an exchange, while gossip and the responder's own exchanges are lost."""

    def is_lost(send: Send) -> bool:
        message = codec.decode(send.data)
        is_reverse = isinstance(message, messages.ExchangeOpen) and send.to == initiator.address
        return is_reverse or isinstance(message, messages.RumorPush)

    initiator.request_anti_entropy()
    run([initiator, responder], 100, drops=is_lost)
