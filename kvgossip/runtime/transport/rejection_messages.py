"""Why two nodes refuse each other, in the words of whoever reads it.

The node that refuses calls the other one "it" and itself "this node", and sends these words. In the log of
the other one they would say the opposite. So that node turns them round (``seen_from_here``), also when they
come from an older release. Reasons that it does not know are quoted.
"""

import re
from collections.abc import Iterable

from kvgossip.errors import LEADS_HERE
from kvgossip.model.ids import Address
from kvgossip.runtime.addresses.endpoint import Endpoint, is_only_here
from kvgossip.runtime.addresses.interfaces import normal

SECRETS_DIFFER = "the two nodes have different secrets: compare --secret-file on both"
SECRETS_DIFFER_OR_TAPPED = (
    "the two nodes have different secrets (compare --secret-file on both), or something between them decrypts"
    " the connection: let them connect directly"
)
"""The proofs over TLS do not match, and both causes look the same."""
TLS_IS_BROKEN = "both nodes use TLS, and something between them breaks it: let them connect directly"
MET_OVER_INTERNET = (
    "the two nodes meet over the internet, and their cluster has no secret: give all nodes one --secret-file,"
    " or use kvgossip invite"
)
RELEASE_IS_OUTDATED = (
    "one of the two nodes runs release 0.2.0 or older, which cannot share a cluster with releases after"
    " 0.3.0: upgrade through 0.3.0, or stop all nodes and upgrade them together"
)
MAY_BE_ON_LOOPBACK = (
    "it may be listening on loopback only; start it with --seeds, or with --peer-listen 0.0.0.0:7701"
)
"""What is wrong if a node runs, and another machine finds its port closed: it was started alone."""
_SAME_ADDRESS = "two nodes advertise "
_FOR_BOTH = (
    *(SECRETS_DIFFER, SECRETS_DIFFER_OR_TAPPED, TLS_IS_BROKEN, MET_OVER_INTERNET),
    _SAME_ADDRESS,
)
"""How the reasons begin that read the same on both sides."""
TLS_IS_MISSING = "it does not use TLS, which this node requires: give that node --tls-cert"
TLS_IS_WANTED = "it requires TLS: give this node --tls-cert"
"""The same, seen from the other side."""
CERTIFICATE_IS_MISSING = "it has no certificate that this node's --tls-ca has signed: give it one"
CERTIFICATE_IS_WANTED = "it accepts only certificates that its --tls-ca has signed: give this node one"
_OTHER_SIDE = {
    TLS_IS_MISSING: TLS_IS_WANTED,
    CERTIFICATE_IS_MISSING: CERTIFICATE_IS_WANTED,
    CERTIFICATE_IS_WANTED: CERTIFICATE_IS_MISSING,
}
_VERSIONS = re.compile(r"it speaks wire version (\d{1,5}) and this node (\d{1,5})\b.*")
_CLUSTERS = re.compile(r"it belongs to cluster (.+) and this node to (.+?): compare --cluster")
_NO_ROOM = re.compile(r"there is no room: (.+)")


def versions_differ(theirs: int, mine: int) -> str:
    return f"it speaks wire version {theirs} and this node {mine}: upgrade the older one"


def clusters_differ(theirs: str, mine: str) -> str:
    """Both names in quotes."""
    return f"it belongs to cluster {theirs} and this node to {mine}: compare --cluster"


def same_address(address: str) -> str:
    """Two nodes call themselves so."""
    remedy = leave_loopback("them") if is_only_here(address) else "give each a unique --advertise-peer"
    return f"{_SAME_ADDRESS}{address}: {remedy}"


def is_about_address(reason: str) -> bool:
    """True if two nodes refuse each other because they advertise the same address."""
    return reason.startswith(_SAME_ADDRESS)


def leads_here(address: str) -> str:
    """Another node calls itself so, and this node finds itself there."""
    if is_only_here(address):
        return f"{LEADS_HERE}; {leave_loopback('it')}"
    return (
        f"{LEADS_HERE}; `kvgossip forget` it if this node has replaced it, or give it a unique"
        " --advertise-peer if it is still running"
    )


def leave_loopback(whom: str) -> str:
    """What helps nodes that tell other machines to find them on loopback."""
    return f"start {whom} with --seeds and without --peer-listen, or with --peer-listen 0.0.0.0:7701"


def place_of(advertised: Address | None, remote: str) -> str:
    """Where the log says that a node is which has connected from the numeric host ``remote``.

    That is the address that it advertises. But loopback on another machine would read as a node on this one.
    """
    host = normal(remote)
    is_misleading = is_only_here(advertised or "") and not Endpoint(host, 0).is_loopback
    return host if advertised is None or is_misleading else advertised


def is_about_secrets(reason: str) -> bool:
    """True if two nodes refuse each other because one could not prove its secret to the other."""
    return SECRETS_DIFFER in reason or SECRETS_DIFFER_OR_TAPPED in reason


def why_outvoted(reasons: Iterable[str], *, has_secret: bool) -> str:
    """Why most members refuse this node. ``reasons``: those of some of them, all about secrets."""
    why = (
        "the other nodes have a different secret; compare --secret-file, or the file `secret` in --data-dir,"
        " with theirs, and restart this node with their file"
    )
    if not has_secret:
        why = (
            "the other nodes have a secret, but this node has none; join a new node with the command that"
            " `kvgossip invite` prints there, or give it their file, as --secret-file or as `secret` in"
            " --data-dir"
        )
    if any(SECRETS_DIFFER_OR_TAPPED in reason for reason in reasons):
        why += (
            "; if the files are identical, something between the nodes decrypts their connections, so let"
            " them connect directly"
        )
    return why


def seen_from_here(reason: str) -> str:
    """The reason that a peer gave for its refusal, as this node would say it."""
    if not reason:
        return "it gave no reason"
    if reason.startswith(_FOR_BOTH):
        return reason
    if reason in _OTHER_SIDE:
        return _OTHER_SIDE[reason]
    if found := _VERSIONS.fullmatch(reason):
        return versions_differ(theirs=int(found[2]), mine=int(found[1]))
    if found := _CLUSTERS.fullmatch(reason):
        return clusters_differ(theirs=found[2], mine=found[1])
    if found := _NO_ROOM.fullmatch(reason):
        return f"it has no room for another node: {found[1]}"
    return f"it says: {reason}"
