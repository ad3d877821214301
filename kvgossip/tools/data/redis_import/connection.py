"""A redis-py connection whose errors are translated to ``CommandError``.

This is the only module that imports redis-py, which is an optional dependency. It uses RESP2 and raw replies,
so every server version responds in the same format.
"""

import re
import ssl
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from enum import Enum, auto
from functools import cache
from getpass import getpass
from pathlib import Path
from shlex import quote
from typing import Any

import redis

from kvgossip.decoding import needs_conversion_for_openssl
from kvgossip.formats.text import pluralize
from kvgossip.security.tls.certificate import FILE_BYTES_MAX, Certificate, CertificateError, CertificateFiles
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.tools.data.redis_import.url import PASSWORD_VARIABLE, RedisUrl

PRIMARY_SILENCE_S_MAX = 30
"""A primary pings its replicas every ten seconds by default."""
_DISCARDING_COMMANDS = ("flushall", "flushdb", "swapdb")

_DATABASE_LINE = re.compile(rb"^db(\d+):keys=(\d+)", re.MULTILINE)
_INFO_LINE = re.compile(r"^(\w+):([^\r\n]*)", re.MULTILINE)
_PROBED_DATABASES_MAX = 1_024
_REASON_CHARACTERS_MAX = 200


Command = tuple[str | bytes | int, ...]


class Rejected(Enum):
    """An error reply that may concern only one key or one optional command."""

    WRONG_TYPE = auto()
    """The key has been replaced by one of another type since its type was read."""
    KEY_FORBIDDEN = auto()
    """The ACL of the Redis user does not allow access to this key."""
    UNAVAILABLE = auto()
    """An optional command is unknown to the server."""
    COMMAND_REFUSED = auto()
    """The server knows an optional command but did not run it, usually because of the user's ACL."""


@dataclass(frozen=True, slots=True)
class SourceState:
    info: Mapping[str, str]
    """The fields of INFO, which are empty if the server does not allow that command."""
    is_replica: bool
    key_counts: Mapping[int, int]
    """The number of keys by database. Empty databases may be omitted."""
    has_all_databases: bool
    """False if the server allows neither INFO nor SELECT, so that it may have further databases."""

    def number(self, field: str, attribute: str = "") -> int:
        """Return a field of INFO, or an attribute of one such as ``db0:keys=5,expires=2``. 0 if missing."""
        match = re.search(rf"\b{attribute}=(\d+)" if attribute else r"^(\d+)", self.info.get(field, ""))
        return int(match[1]) if match else 0

    def has_field_ttls(self, database: int) -> bool:
        """Return True if INFO shows hash fields with TTLs, under the name that Redis or Valkey uses."""
        return any(self.number(f"db{database}", name) for name in ("subexpiry", "keys_with_volatile_items"))


class RedisConnection:
    """Connects on first use. All methods raise ``CommandError``, whose message never has the password."""

    def __init__(self, url: RedisUrl, timeout_s: float) -> None:
        self._url = url
        self._timeout_s = timeout_s
        self._is_open = False
        options: dict[str, Any] = {
            "host": url.host,
            "port": url.port,
            "username": url.user or None,
            "password": url.password,
            "protocol": 2,
            "socket_timeout": timeout_s,
            "socket_connect_timeout": timeout_s,
        }
        if url.uses_tls:
            options |= {"ssl_check_hostname": True, "ssl_password": cache(_ask_password), **url.tls_files}
        # Like nodes, skip Python's strict checks for an explicit CA.
        if "ssl_ca_certs" in options:
            options["ssl_exclude_verify_flags"] = [ssl.VERIFY_X509_STRICT]
        self._connection: Any = (redis.SSLConnection if url.uses_tls else redis.Connection)(**options)

    def inspect(self) -> SourceState:
        """Check that the server is a standalone Redis, and count its keys. May select another database."""
        hello, info = self._exchange([("HELLO", 2), ("INFO", "all")])
        greeting = dict(zip(hello[::2], hello[1::2], strict=False)) if isinstance(hello, list) else {}
        text = info if isinstance(info, bytes) else b""
        if greeting.get(b"mode") == b"cluster" or b"cluster_enabled:1" in text:
            raise CommandError(
                f"{self._url} is a node of a Redis Cluster, which import does not support; load each"
                " shard's RDB file into a standalone Redis, and import from that"
            )
        if greeting.get(b"mode") == b"sentinel":
            raise CommandError(f"{self._url} is a Redis Sentinel; use the address of the primary instead")
        (key_count,) = self.run([("DBSIZE",)])
        if not isinstance(key_count, int):
            raise self._not_redis()
        counts = {int(number): int(count) for number, count in _DATABASE_LINE.findall(text)}
        probed = {} if text else self._probe_databases()
        fields = dict(_INFO_LINE.findall(text.decode(errors="replace")))
        return SourceState(
            fields,
            is_replica=greeting.get(b"role") == b"replica" or fields.get("role") == "slave",
            key_counts=counts | (probed or {}) | {self._url.database or 0: key_count},
            has_all_databases=probed is not None,
        )

    def run(self, commands: Sequence[Command], *, optional: str = "") -> list[Any]:
        """Send the commands as one pipeline, and return a reply or a ``Rejected`` for each.

        ``optional`` names a command that the caller can do without.
        """
        if not self._is_open and self._url.database:  # deferred, because a Redis Cluster rejects SELECT
            select = ("SELECT", self._url.database)
            self._classify(select, self._exchange([select])[0], optional)
        self._is_open = True
        replies = zip(commands, self._exchange(commands), strict=True)
        return [self._classify(command, reply, optional) for command, reply in replies]

    def close(self) -> None:
        self._connection.disconnect()

    def _probe_databases(self) -> dict[int, int] | None:
        """Count the keys of each database without INFO. Return None if some could not be selected."""
        counts: dict[int, int] = {}
        for database in range(_PROBED_DATABASES_MAX):
            selected, count = self._exchange([("SELECT", database), ("DBSIZE",)])
            if selected != b"OK" or not isinstance(count, int):
                return counts if "out of range" in str(selected) else None
            counts[database] = count
        return None

    def _exchange(self, commands: Sequence[Command]) -> list[Any]:
        """Send a pipeline and read its replies. Error replies are returned, not raised."""
        if not commands:
            return []
        with self._translating_errors():
            self._connection.send_packed_command(self._connection.pack_commands(commands))
            return [self._read_reply() for _ in commands]

    def _read_reply(self) -> Any:
        try:
            return self._connection.read_response()
        except redis.ResponseError as error:
            return error.with_traceback(None)

    def _classify(self, command: Command, reply: Any, optional: str) -> Any:
        """Return a successful reply as it is, and a tolerable error as ``Rejected``. Raise for others."""
        if not isinstance(reply, redis.ResponseError):
            return reply
        name, text = str(command[0]), str(reply)
        is_forbidden = isinstance(reply, redis.exceptions.NoPermissionError)
        if text.startswith("WRONGTYPE"):
            return Rejected.WRONG_TYPE
        if is_forbidden and "permissions to access" in text:
            return Rejected.KEY_FORBIDDEN
        if name == optional:
            return Rejected.UNAVAILABLE if "unknown command" in text.lower() else Rejected.COMMAND_REFUSED
        remedy = "; the Redis user needs the permissions +@read +select +info" if is_forbidden else ""
        raise CommandError(f"{self._url} rejected {name}: {self._reason(reply)}{remedy}")

    @contextmanager
    def _translating_errors(self) -> Iterator[None]:
        url = self._url
        try:
            yield
        except (redis.AuthenticationError, redis.ResponseError) as error:  # the latter: a reply to AUTH
            if url.user or url.password:
                raise CommandError(f"{url} rejected the user or password: {self._reason(error)}") from None
            remedy = f"set {PASSWORD_VARIABLE}, or use redis://[USER]:PASSWORD@HOST"
            raise CommandError(f"{url} requires a password; {remedy}") from None
        except redis.BusyLoadingError:
            message = f"{url} is still loading its data; try again when it has finished"
            raise CommandError(message, ExitCode.UNHEALTHY) from None
        except redis.InvalidResponse, ValueError:
            raise self._not_redis() from None
        except redis.TimeoutError:
            message = f"{url} did not respond within {self._timeout_s:g} s{self._advice()}"
            raise CommandError(f"{message}, or raise --timeout", ExitCode.UNREACHABLE) from None
        except redis.RedisError as error:
            cause = error.__context__
            if not self._is_open and (unusable := find_unusable_file(url.tls_files, cause)):
                raise CommandError(unusable, ExitCode.UNREACHABLE) from None
            reason = self._reason(cause.strerror or cause if isinstance(cause, OSError) else error)
            failure = "lost the connection to" if self._is_open else "cannot connect to"
            raise CommandError(
                f"{failure} {url}: {reason}{self._advice(reason)}", ExitCode.UNREACHABLE
            ) from None

    def _advice(self, reason: str = "") -> str:
        if "CERTIFICATE_VERIFY_FAILED" in reason:
            return "; check the host name, or name the CA certificate with ?ssl_ca_certs=FILE"
        if "CERTIFICATE_REQUIRED" in reason:
            return "; name a client certificate with ?ssl_certfile=FILE&ssl_keyfile=FILE"
        if self._is_open or "refused" in reason:
            return "; check that Redis is running at that address"
        if self._url.uses_tls:
            return "; check that Redis accepts TLS at that address, and whether it needs a client certificate"
        return "; check that Redis is running at that address, and use rediss:// if it requires TLS"

    def _not_redis(self) -> CommandError:
        return CommandError(f"{self._url} does not speak the Redis protocol; check the host and the port")

    def _reason(self, error: object) -> str:
        """Return the error text without the password, which a server that lacks AUTH echoes."""
        text = str(error).partition(", with args")[0]
        if self._url.password:
            text = text.replace(self._url.password.decode(errors="replace"), "***")
        return text[:_REASON_CHARACTERS_MAX].rstrip(". ")


def inspect_source(url: RedisUrl, timeout_s: float) -> SourceState:
    """Inspect the server on a separate connection, which can have a shorter timeout."""
    with closing(RedisConnection(url, timeout_s)) as connection:
        return connection.inspect()


# -- detecting missed data


def find_gaps(before: SourceState, after: SourceState, found: Mapping[int, int]) -> Iterator[str]:
    """Yield each reason why data may be missing. ``found`` counts the keys read in each imported database.

    SCAN ends normally on a stale replica, and on a database that is flushed halfway, so the states before and
    after the import are compared. For example, if Redis had 30,000 keys, the import found 1,000, and 10
    expired meanwhile, then 28,990 are missing.
    """
    if problem := _replication_problem(before) or _replication_problem(after):
        yield problem
    if missing := _count_missing(before, after, found):
        total = sum(before.key_counts.get(database, 0) for database in found)
        yield (
            f"{missing:,} of {pluralize(total, 'key')} disappeared from Redis before being read; stop its"
            " writers, and import again"
        )
    # New keys can make up for the missing ones, so also look for the causes.
    for command in _DISCARDING_COMMANDS:
        if after.number(f"cmdstat_{command}", "calls") > before.number(f"cmdstat_{command}", "calls"):
            yield f"Redis ran {command.upper()} during the import; stop its writers, and import again"
    evicted = after.number("evicted_keys") - before.number("evicted_keys")
    if evicted > 0:
        yield f"Redis evicted {pluralize(evicted, 'key')} during the import; raise its maxmemory"


def _replication_problem(state: SourceState) -> str | None:
    if not state.is_replica:
        return None
    if not state.info:
        return "Redis is a replica that may be stale; allow +info to check that, or import from its primary"
    is_silent = state.number("master_last_io_seconds_ago") > PRIMARY_SILENCE_S_MAX
    if state.info.get("master_link_status") != "up" or is_silent:
        return "Redis is a replica without a link to its primary; repair the link, or import from the primary"
    return None


def _count_missing(before: SourceState, after: SourceState, found: Mapping[int, int]) -> int:
    """Return how many keys the import did not find, apart from those that may have expired."""
    shortfall = sum(max(before.key_counts.get(database, 0) - count, 0) for database, count in found.items())
    expired = sum(before.number(f"db{database}", "expires") for database in found)
    if not before.is_replica:  # a replica does not count expired keys, because its primary deletes them
        expired = min(expired, max(after.number("expired_keys") - before.number("expired_keys"), 0))
    return max(shortfall - expired, 0)


# -- connections that fail because of a local TLS file
#
# redis-py reports such a file like a network error. The files are examined only after a failure, so that
# whatever OpenSSL accepts keeps working, including a key whose password the user types.


class _PasswordNeededError(Exception):
    pass


def find_unusable_file(paths: Mapping[str, str], failure: BaseException | None) -> str | None:
    """Return the cause and the remedy if OpenSSL cannot load a file. ``paths`` has the URL's parameters."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if ca := paths.get("ssl_ca_certs"):
        try:
            context.load_verify_locations(ca)
        except OSError:
            return _diagnose_ca(Path(ca))
    if cert := paths.get("ssl_certfile"):
        key = paths.get("ssl_keyfile")
        try:
            context.load_cert_chain(cert, key, _refuse_password)
        except (OSError, _PasswordNeededError) as error:
            if isinstance(error, OSError) or _is_failed_prompt(failure):
                return _diagnose_pair(Path(cert), Path(key) if key else None)
    return None


def _ask_password() -> str:
    """OpenSSL calls this only for an encrypted key."""
    try:
        return getpass("Password of the TLS key: ")
    except EOFError:
        return ""


def _refuse_password() -> bytes:
    raise _PasswordNeededError


def _is_failed_prompt(failure: BaseException | None) -> bool:
    """Return True if OpenSSL got a wrong password or none, as opposed to failing at a later step."""
    return isinstance(failure, ssl.SSLError) and "PEM lib" in str(failure)


def _diagnose_ca(path: Path) -> str:
    files = CertificateFiles(path, cert_setting="ssl_ca_certs")
    if cause := _diagnose_encoding(files.cert_setting, path):
        return cause
    # Without a PEM block, the file's format is diagnosed before any key is looked for.
    cause = None if b"CERTIFICATE-----" in _read(path) else _diagnose(files)
    return cause or f"ssl_ca_certs {path} is truncated or corrupt; copy it again"


def _diagnose_pair(cert: Path, key: Path | None) -> str | None:
    files = CertificateFiles(cert, key, cert_setting="ssl_certfile", key_setting="ssl_keyfile")
    if cause := _diagnose(files):
        return cause.replace("--ssl_keyfile", "&ssl_keyfile=FILE").replace(
            "a node cannot prompt for", "was not entered correctly"
        )
    return _diagnose_encoding(files.cert_setting, cert) or _diagnose_encoding(files.key_setting, key or cert)


def _diagnose(files: CertificateFiles) -> str | None:
    try:
        Certificate.load(files)
    except CertificateError as error:
        return str(error)
    return None


def _diagnose_encoding(parameter: str, path: Path) -> str | None:
    """A node converts such a file itself, but redis-py passes the file to OpenSSL as it is."""
    content = _read(path)
    if not needs_conversion_for_openssl(content):
        return None
    if b"-----BEGIN " not in content:
        return f"{parameter} {path} is not encoded in UTF-8, which redis-py requires: save it as UTF-8"
    command = f"tr '\\r' '\\n' < {quote(str(path))} > NEW.pem"
    return f"{parameter} {path} has lines that end with only a carriage return: convert it with `{command}`"


def _read(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            return file.read(FILE_BYTES_MAX)
    except OSError:  # ``Certificate.load`` reports the reason
        return b""
