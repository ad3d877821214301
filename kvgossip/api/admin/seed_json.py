"""The JSON of the seeds: what they answered, and whether this node has joined others at all."""

from kvgossip.api.http.response import Json
from kvgossip.runtime.node import Node


def joined_json(node: Node) -> dict[str, Json]:
    """``has_joined`` is false while there are seeds, and none takes this node in, or while most members
    refuse it: then ``refused_because`` says why.
    """
    seeds: list[Json] = [
        {"seed": status.seed, "state": status.answer.state.value, "reason": status.answer.reason}
        for status in node.seeds()
    ]
    return {
        "has_joined": node.has_joined,
        "refused_because": node.refused_because,
        "seeds": seeds,
        "unreached_seeds": list(node.unreached_seeds()),
    }
