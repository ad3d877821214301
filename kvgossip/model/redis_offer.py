"""The part of a member record that describes a Redis port: its addresses, and its role for Sentinel clients.

It is gossiped but not stored. ``model/master_election.py`` explains the roles and terms.
"""

from collections.abc import Mapping
from enum import IntEnum
from typing import NamedTuple

from kvgossip.model.ids import Address

ADDRESSES_BYTES_MAX = 512
"""The limit on the advertised addresses, in addition to that on the other strings of a record."""
LISTENER_CHARS_MAX = 80
"""An IPv6 address with a scope and a port."""
SERVICE_BYTES_MAX = 128
"""The longest service name for which switches are announced."""
TERM_MAX = (1 << 48) - 1
_FIXED_BYTES = 32
_ITEM_BYTES = 7


class RedisRole(IntEnum):
    """A later role takes precedence in the choice of the master."""

    UNFIT = 0
    STANDBY = 1
    PROVISIONAL_MASTER = 2
    """It serves as the master, but has not heard from most of its zone since it took over."""
    MASTER = 3

    @property
    def is_master(self) -> bool:
        return self >= RedisRole.PROVISIONAL_MASTER


class ServiceAddress(NamedTuple):
    service: bytes
    """Empty for the address of all other services."""
    address: Address


class RedisOffer(NamedTuple):
    """The merge is a maximum in the order of the fields."""

    version: int
    """The version of the record in which this value first appeared."""
    role: RedisRole
    term: int
    """Orders the members that have the same role."""
    is_shared: bool
    """True with ``--redis-master shared``."""
    listener: Address
    """The bound address, whose host may be a wildcard."""
    advertised: tuple[ServiceAddress, ...] = ()
    is_truncated: bool = False
    """True if some advertised addresses did not fit."""

    @property
    def size_bytes(self) -> int:
        """An upper bound on the encoded size."""
        return _FIXED_BYTES + len(self.listener.encode()) + sum(map(_item_bytes, self.advertised))

    @property
    def fits(self) -> bool:
        return sum(map(_item_bytes, self.advertised)) <= ADDRESSES_BYTES_MAX and self.listener.isascii()

    def advertising(self, addresses: Mapping[bytes, Address]) -> RedisOffer:
        """Return a copy with as many of ``addresses`` as fit, the default one first."""
        kept, bytes_left = [], ADDRESSES_BYTES_MAX
        for service in sorted(addresses, key=bool):
            item = ServiceAddress(service, addresses[service])
            if _item_bytes(item) <= bytes_left:
                kept.append(item)
                bytes_left -= _item_bytes(item)
        return self._replace(advertised=tuple(kept), is_truncated=len(kept) < len(addresses))


def _item_bytes(item: ServiceAddress) -> int:
    return _ITEM_BYTES + len(item.service) + len(item.address.encode())
