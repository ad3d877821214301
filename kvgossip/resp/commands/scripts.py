"""EVAL, EVALSHA, their read-only forms, and SCRIPT.

    EVAL "return redis.call('incrby', KEYS[1], ARGV[1])" 1 visits 5

A script is atomic on this node, like a transaction: other writes wait for it, and its writes share a commit.
"""

from time import monotonic

from kvgossip.resp.arguments import parse_integer
from kvgossip.resp.client_state import NO_KEYS, CommandMode, CommandTable, RedisClient
from kvgossip.resp.commands.script_execution import ScriptExecution, after_each_step
from kvgossip.resp.replies import OK, CommandError, Reply
from kvgossip.resp.scripting.cache import Script, ScriptCache
from kvgossip.resp.unsupported import record_disabled, unknown_subcommand
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.interfaces import normalize_ip
from kvgossip.service.keyspace.keyspace import Steps, T

COMMANDS = CommandTable()
COST_PER_S = 40_000
"""The ``Keyspace.cost`` of running scripts. The budget of a transaction then covers 15 seconds of them."""


@COMMANDS.add("eval", -3, CommandMode.WRITE, NO_KEYS)
def eval_(client: RedisClient, *arguments: bytes) -> Steps[Reply]:
    return _uninterrupted(client, _evaluate(client, arguments, by_sha=False, is_read_only=False))


@COMMANDS.add("evalsha", -3, CommandMode.WRITE, NO_KEYS)
def evalsha(client: RedisClient, *arguments: bytes) -> Steps[Reply]:
    return _uninterrupted(client, _evaluate(client, arguments, by_sha=True, is_read_only=False))


# The read-only forms have the mode WRITE too, because no write may come between their reads.


@COMMANDS.add("eval_ro", -3, CommandMode.WRITE, NO_KEYS)
def eval_ro(client: RedisClient, *arguments: bytes) -> Steps[Reply]:
    return _uninterrupted(client, _evaluate(client, arguments, by_sha=False, is_read_only=True))


@COMMANDS.add("evalsha_ro", -3, CommandMode.WRITE, NO_KEYS)
def evalsha_ro(client: RedisClient, *arguments: bytes) -> Steps[Reply]:
    return _uninterrupted(client, _evaluate(client, arguments, by_sha=True, is_read_only=True))


@COMMANDS.add("script", -2, CommandMode.NO_DATA)
def script_(client: RedisClient, subcommand: bytes, *arguments: bytes) -> Steps[Reply]:
    _check_enabled(client)
    match subcommand.lower():
        case b"load" if len(arguments) == 1:
            script = yield from _uninterrupted(client, _load(client, arguments[0], is_loaded=True))
            return script.sha
        case b"exists" if arguments:
            return (yield from _which_exist(client, arguments))
        case b"show" if len(arguments) == 1:
            return _find(client, arguments[0]).source
        case b"flush" if len(arguments) <= 1:
            if arguments and arguments[0].lower() not in (b"sync", b"async"):
                raise CommandError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
            _require_operate(client)
            client.server.scripts = ScriptCache()
            return OK
        case b"kill" if not arguments:
            _require_operate(client)
            if not client.server.interpreter.is_busy:
                raise CommandError("NOTBUSY No scripts in execution right now.")
            client.server.interpreter.request_kill()
            return OK
    raise unknown_subcommand(client, "script", subcommand)


SCRIPT = COMMANDS[b"script"]
SCRIPT_LOAD = SCRIPT._replace(mode=CommandMode.WRITE)
"""This subcommand needs the interpreter, so it waits for a running script, which SCRIPT KILL must not do."""


def _evaluate(
    client: RedisClient, arguments: tuple[bytes, ...], *, by_sha: bool, is_read_only: bool
) -> Steps[Reply]:
    _check_enabled(client)
    source_or_sha, count_text, *operands = arguments
    key_count = parse_integer(count_text)
    if key_count < 0:
        raise CommandError("ERR Number of keys can't be negative")
    if key_count > len(operands):
        raise CommandError("ERR Number of keys can't be greater than number of args")
    if by_sha:
        script = _find(client, source_or_sha)
    else:
        script = yield from _load(client, source_or_sha, is_loaded=False)
    return (yield from ScriptExecution(client, script, is_read_only=is_read_only).run(key_count, operands))


def _uninterrupted(client: RedisClient, steps: Steps[T]) -> Steps[T]:
    """Hold the write lock for all steps, and charge their cost only at the end.

    EXEC abandons a command once its cost exceeds a budget, which must not happen in the middle of a script.
    """
    keyspace = client.keyspace
    keyspace.is_atomic = True
    cost_before, started_s = keyspace.cost, monotonic()

    def defer_cost() -> None:
        keyspace.cost = cost_before

    try:
        return (yield from after_each_step(steps, defer_cost))
    finally:
        keyspace.cost = cost_before + int((monotonic() - started_s) * COST_PER_S)


def _load(client: RedisClient, source: bytes, *, is_loaded: bool) -> Steps[Script]:
    """Add a script to the cache, if it compiles."""
    script = Script.parse(source)
    if client.server.scripts.get(script.sha) is None:
        yield from ScriptExecution(client, script).compile()
    client.server.scripts.add(script, is_loaded=is_loaded)
    return script


def _find(client: RedisClient, sha: bytes) -> Script:
    script = client.server.scripts.get(sha.lower())
    if script is None:
        raise CommandError("NOSCRIPT No matching script. Please use EVAL.")
    return script


def _which_exist(client: RedisClient, shas: tuple[bytes, ...]) -> Steps[Reply]:
    client.keyspace.result.charge(0, len(shas))
    flags = []
    for sha in shas:
        flags.append(int(client.server.scripts.get(sha.lower()) is not None))
        client.keyspace.cost += 1
        yield
    return flags


def _check_enabled(client: RedisClient) -> None:
    setting = client.node.settings.redis_scripts
    is_authenticated = client.keyspace.caller.permit.is_restricted
    if setting == "never":
        error = "ERR scripts are disabled on this node by --redis-scripts never"
    elif setting == "auto" and not is_authenticated and not _is_local(client):
        error = (
            "NOPERM only local or authenticated clients may run scripts; start the node with --accounts,"
            " or with --redis-scripts always if you trust its network"
        )
    else:
        return
    record_disabled(client, "scripts")
    if not client.server.has_refused_script:  # many libraries swallow the error
        client.server.has_refused_script = True
        client.node.log_event("script-refused", address=client.address[0], reason=error)
    raise CommandError(error)


def _is_local(client: RedisClient) -> bool:
    """True for a client on the loopback interface, or one that connects from the node's own IP address."""
    host, node_host = client.address[0], client.local_address[0]
    return bool(host) and (host == node_host or Endpoint(normalize_ip(host), 0).is_loopback)


def _require_operate(client: RedisClient) -> None:
    """Guard a subcommand that affects the scripts of other accounts."""
    if not client.keyspace.caller.permit.permissions.may_operate:
        raise CommandError("NOPERM this account lacks the permission: operate")
