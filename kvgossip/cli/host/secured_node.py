"""What ``serve`` does in addition for a *secured* node, whose data directory has the cluster's CA.

It issues and renews the node's certificate, and records its peer address for ``kvgossip invite``. The modules
that need ``cryptography`` are slow to import, so other nodes do not load them.
"""

import asyncio
import json
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from threading import Event as ThreadEvent
from threading import Thread
from typing import NamedTuple

from kvgossip.cli.flags.data_directory import is_secured
from kvgossip.replica.interface.effects import Event
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.settings import Settings, SettingsError
from kvgossip.security.files import write_atomically
from kvgossip.store.directory.checks import check_directory, has_database
from kvgossip.store.directory.files import NODE_CERT, PEER_ADDRESS
lazy from kvgossip.runtime.node import Node
lazy from kvgossip.runtime.security_directory import keep_certificate_current
lazy from kvgossip.runtime.telemetry.log import Log
lazy from kvgossip.security.tls.certificate_authority import IssuanceError

FOLLOW_INTERVAL_S = 5.0


class PeerAddress(NamedTuple):
    node: str
    advertised: str
    bound: str
    has_tls_ca: bool


def has_own_certificate(settings: Settings) -> bool:
    """Return True if the node issues its certificate to itself."""
    return settings.data_dir is not None and settings.tls_cert == settings.data_dir / NODE_CERT


def check_not_wiped(settings: Settings) -> None:
    """Raise ``SettingsError`` if a secured node has lost its database, and has no seed to get it back from.

    It would found an empty cluster, which accepts the first administrator's token even if that was revoked.
    """
    path = settings.data_dir
    if path is None or settings.seeds or not os.path.exists(path / PEER_ADDRESS) or has_database(path):
        return
    check_directory(path)  # an interrupted repair has no database until this finishes it
    if not has_database(path):
        raise SettingsError(
            f"{path} belongs to a node that has run before, but its database is gone: name a member with"
            " --seeds, restore a backup into it, or delete it to start over"
        )


def issue_certificate(settings: Settings) -> None:
    """Give the node a current certificate before it starts. Raises ``SettingsError`` if it has none at all.

    On a full disk, it starts with the old one.
    """
    if settings.data_dir is None or not has_own_certificate(settings):
        return
    from kvgossip.runtime.security_directory import describe_failure, ensure_certificate, local_names

    try:
        ensure_certificate(settings.data_dir, local_names(settings))
    except (OSError, IssuanceError) as error:
        if not (settings.data_dir / NODE_CERT).exists():
            raise SettingsError(describe_failure(settings.data_dir, error)) from None


def follow_addresses(node: Node, log: Log) -> Callable[[], None]:
    """Keep the recorded address and the certificate of a started node current. Return what ends this."""
    path = node.settings.data_dir
    if path is None or not is_secured(path):
        return lambda: None
    stopped, loop = ThreadEvent(), asyncio.get_running_loop()
    address, hosts = _read_addresses(node)
    _record_peer_address(path, address)

    def report(reason: str) -> None:
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(log.write, Event("certificate-refused", {"reason": reason}))

    async def follow() -> None:
        nonlocal address, hosts
        while True:
            await asyncio.sleep(FOLLOW_INTERVAL_S)
            recorded, (address, hosts) = address, _read_addresses(node)
            if address != recorded:
                await asyncio.to_thread(_record_peer_address, path, address)

    def stop() -> None:
        task.cancel()
        stopped.set()

    task = asyncio.create_task(follow())
    if has_own_certificate(node.settings):
        arguments = (node.settings, stopped, report, lambda: hosts)
        Thread(target=keep_certificate_current, args=arguments, name="certificate", daemon=True).start()
    return stop


def read_peer_address(data_dir: Path) -> PeerAddress:
    """Return what the node has last recorded. Raises ``OSError``."""
    return PeerAddress(**json.loads((data_dir / PEER_ADDRESS).read_bytes()))


def _read_addresses(node: Node) -> tuple[PeerAddress, tuple[str, ...]]:
    """Also return the advertised hosts, which the node may have taken from its seeds or its peers."""
    settings, member = node.settings, node.replica.members(node.now())[0].member
    peer = Endpoint.parse(member.peer)
    address = PeerAddress(settings.node, peer.address, node.peer_bound.address, settings.tls_ca is not None)
    return address, (Endpoint.parse(member.api).host, peer.host)


def _record_peer_address(data_dir: Path, address: PeerAddress) -> None:
    with suppress(OSError):  # on a full disk, the last record is probably still right
        write_atomically(data_dir / PEER_ADDRESS, json.dumps(address._asdict()).encode())
