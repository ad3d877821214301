"""Loads that list prefixes: plain listings, and service discovery.

Their values are text, as addresses and settings are, so they appear verbatim in both JSON and protobuf.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import count
from random import random, randrange
from secrets import token_hex
from typing import ClassVar

from bench.comparison.workload import TAG_BYTES, Listing, Load, Put, Renew, Request, fixed_part

CHANGE_INTERVAL = 100
"""One request of service discovery in this many changes an instance's value."""
_NAME = b"%05d"


@dataclass(frozen=True, slots=True)
class ListingLoad(Load):
    """Lists the prefixes in turn. If ``reads`` is 0.5, each is written once between two of its listings."""

    prefix_keys: int
    _PREFIX: ClassVar[bytes] = b"services/%05d/"

    def requests(self) -> Iterator[Request]:
        listings, tag = self.listings(), _new_tag()
        writes_due = 0.0
        while True:
            for index, listing in enumerate(listings):
                writes_due += 1 / self.reads - 1
                while writes_due >= 1:
                    writes_due -= 1
                    yield self._put(index * self.prefix_keys + randrange(self.prefix_keys), tag)
                yield Listing(listing.prefix, listing.names, listing.values)

    def initial_writes(self) -> Iterator[Put]:
        tag = _new_tag()
        return (self._put(number, tag) for number in range(self.keys))

    def listings(self) -> list[Listing]:
        """Return a listing of each prefix."""
        size = self.prefix_keys
        names = [_NAME % index for index in range(size)]
        return [
            Listing(
                self._PREFIX % (start // size), names, [_fixed_text(start + index) for index in range(size)]
            )
            for start in range(0, self.keys, size)
        ]

    def _key(self, number: int) -> bytes:
        return (self._PREFIX + _NAME) % divmod(number, self.prefix_keys)

    def _put(self, number: int, tag: bytes) -> Put:
        return Put(self._key(number), _fixed_text(number) + tag)


@dataclass(frozen=True, slots=True)
class DiscoveryLoad(ListingLoad):
    """A prefix is a service, and a key is an instance with a TTL, or in etcd with a lease of its own.

    The share ``reads`` of the requests list a service. The others renew a TTL, apart from a few changes.
    """

    changes: list[Put] = field(default_factory=list)
    """Those of the latest ``requests()``, which every watcher of their service must receive."""

    @property
    def leases(self) -> range:
        return range(1, self.keys + 1)

    def requests(self) -> Iterator[Request]:
        self.changes.clear()
        listings, tag = self.listings(), _new_tag()
        for index in count():
            if index % CHANGE_INTERVAL == 0:
                # Instances change in turn, because a repeated change could not be told from the first.
                instance, service = divmod(len(self.changes) % self.keys, len(listings))
                self.changes.append(self._put(service * self.prefix_keys + instance, tag))
                yield self.changes[-1]
            elif random() * (1 - 1 / CHANGE_INTERVAL) < self.reads:
                listing = listings[randrange(len(listings))]
                yield Listing(listing.prefix, listing.names, listing.values)
            else:
                number = randrange(self.keys)
                yield Renew(self._key(number), self.leases[number])

    def _put(self, number: int, tag: bytes) -> Put:
        return Put(self._key(number), _fixed_text(number) + tag, has_ttl=True, lease=self.leases[number])


@dataclass(frozen=True, slots=True)
class RenewalLoad(DiscoveryLoad):
    """A fleet whose clients list once and then watch, so that all requests are renewals."""

    _PREFIX: ClassVar[bytes] = b"fleet/%05d/"

    def requests(self) -> Iterator[Request]:
        while True:
            number = randrange(self.keys)
            yield Renew(self._key(number), self.leases[number])


def _fixed_text(number: int) -> bytes:
    fixed = fixed_part(number)
    return fixed.hex().encode()[: len(fixed)]


def _new_tag() -> bytes:
    return token_hex(TAG_BYTES // 2).encode()
