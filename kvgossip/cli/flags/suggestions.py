"""Builds "did you mean" suggestions for unknown commands and flags.

An unknown command is usually a typo, another store's name for the command (``hgetall``), or a guess that
combines a type with a verb (``map-delete``, ``list-sets``, ``set count``). This module is imported only after
a mistake.
"""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from difflib import get_close_matches

from kvgossip.cli.terminal.output import escape


def _by_word(table: Mapping[str, str]) -> dict[str, str]:
    """Invert a mapping of meanings to space-separated synonyms, so that each synonym is a key."""
    return {word: meaning for meaning, words in table.items() for word in words.split()}


OTHER_NAMES = _by_word(
    {
        "--version": "version",
        "account": "accounts acl auth login passwd password role token user users",
        "add": "counter incr incrby increment",
        "add KEY -1": "decr decrby decrement",
        "backup": "bgsave save snapshot",
        "batch": "mset pipeline",
        "certs": "cert tls",
        "check": "converge sync wait",
        "compact": "defrag",
        "delete": "erase remove unlink unset",
        "delete --prefix PREFIX": "clear flush flushall flushdb",
        "demo --lab": "lab",
        "export": "dump",
        "forget": "force-leave",
        "get": "cat exists fetch mget read show",
        "get KEY -o json": "pttl ttl",
        "history": "audit blame log revisions versions",
        "list": "dir find keys scan search",
        "list --count": "count dbsize",
        "map-add": "hincrby",
        "map-get": "hexists hget hgetall hkeys hlen hmget hscan hvals maps",
        "map-remove": "hdel",
        "map-set": "hmset hset",
        "members": "cluster member node nodes peers",
        "retirement": "tombstones",
        "revert": "rollback undelete undo",
        "serve": "agent init server start",
        "set": "create update write",
        "set KEY TEXT --if-absent": "setnx",
        "set KEY TEXT --if-match ETAG": "cas",
        "set KEY TEXT --ttl 60s": "lease psetex setex",
        "set-add": "sadd",
        "set-list": "sets sismember smembers sscan",
        "set-list SET --count": "scard",
        "set-remove": "srem",
        "status": "endpoint health info ping stats",
        "touch KEY --ttl 60s": "expire pexpire set-ttl",
        "touch KEY --ttl never": "persist",
        "watch": "follow monitor subscribe tail",
    }
)
"""Maps the command names of other tools to the equivalent kvgossip command."""

_COPY = "To copy a key, run `kvgossip get KEY -o json | kvgossip put OTHER --from-json`."
_NO_TRANSACTIONS = "There are no transactions; `kvgossip batch` runs many independent operations."
_STOP = "To stop a node, send it SIGTERM or run `kvgossip leave`."
EXPLANATIONS = _by_word(
    {
        _COPY: "copy cp move mv",
        _NO_TRANSACTIONS: "multi transaction txn",
        _STOP: "leave-cluster shutdown stop",
        "Every node serves the web UI at /ui, such as http://127.0.0.1:7700/ui.": "dashboard ui web",
        "There are no locks; see `kvgossip set --help` for conditional writes.": "elect lock unlock",
        "There are no lists or sorted sets; see `kvgossip --help` for the data types.": (
            "lpop lpush lrange rpop rpush zadd zrange zrem"
        ),
    }
)
"""Explanations for commands of other tools that have no equivalent."""

_NOUNS = _by_word(
    {
        "set": "set sets",
        "map": "map maps hash hashes dict",
        "counter": "counter counters",
        "key": "key keys kv",
        "node": "node nodes member members peer peers cluster",
    }
)
_VERBS = _by_word(
    {
        "list": "list ls all members keys fields items values scan getall",
        "get": "get read show cat has contains exists ismember",
        "count": "count card len length size",
        "set": "set put write update create new insert",
        "add": "add incr increment",
        "remove": "remove rm rem del delete unset discard",
        "clear": "clear drop destroy flush reset",
        "expire": "expire ttl touch persist",
        "sum": "sum total",
        "status": "status health info",
    }
)
COMBINATIONS = {
    "set": _by_word(
        {
            "set-list": "list get",
            "set-list SET --count": "count",
            "set-add": "set add",
            "set-remove": "remove",
            "set-remove SET --all": "clear",
            "touch SET --kind set --ttl 60s": "expire",
        }
    ),
    "map": _by_word(
        {
            "map-get": "list get count",
            "map-get MAP --sum": "sum",
            "map-set": "set",
            "map-add": "add",
            "map-remove": "remove",
            "map-remove MAP --all": "clear",
            "touch MAP --kind map --ttl 60s": "expire",
        }
    ),
    "counter": _by_word(
        {
            "list": "list",
            "get": "get",
            "set": "set",
            "add": "add",
            "delete": "remove clear",
            "touch KEY --ttl 60s": "expire",
        }
    ),
    "key": _by_word(
        {
            "list": "list",
            "get": "get",
            "list --count": "count",
            "set": "set add",
            "delete": "remove clear",
            "touch KEY --ttl 60s": "expire",
        }
    ),
    "node": _by_word({"members": "list get count", "invite": "add", "forget": "remove", "status": "status"}),
}
"""The command for a noun and a verb."""
_TYPE_HINTS = {
    "set": "The commands for sets are set-add, set-remove and set-list.",
    "map": "The commands for maps are map-set, map-get, map-remove and map-add.",
}
_ACCOUNT_ACTIONS = _by_word({"list": "list get", "add": "add set", "remove": "remove clear"})


def unknown_command(words: Sequence[str], path: Sequence[str], known: Collection[str]) -> str:
    """The error for the first of ``words``, which is not among the ``known`` commands below ``path``."""
    program = " ".join(("kvgossip", *path))
    word, rest = words[0].lower(), words[1:]
    suggestion = advice = None
    if word in known:
        suggestion = word
    elif path:
        suggestion = _ACCOUNT_ACTIONS.get(_VERBS.get(word, ""))
        suggestion = suggestion if suggestion in known else _nearest(word, known)
    elif (advice := EXPLANATIONS.get(word)) is None:
        suggestion = _intended_command(word, rest, known)
        advice = _TYPE_HINTS.get(_NOUNS.get(_parts(word)[0], ""))
    if suggestion is not None:
        advice = f"Did you mean `{program} {suggestion}`?"
    return f"unknown command '{escape(words[0])}'. {advice or f'`{program} --help` lists the commands.'}"


def set_command(verb: str) -> str | None:
    """The command that ``kvgossip set VERB ...`` probably means, as in ``set add admins ada``."""
    return COMBINATIONS["set"].get(_VERBS.get(verb, ""))


def nearest_flag(word: str, flags: Iterable[str]) -> str | None:
    """Return the most similar long flag, ignoring the leading dashes."""
    suggestion = _nearest(word.lstrip("-"), [flag[2:] for flag in flags if flag.startswith("--")])
    return suggestion and f"--{suggestion}"


def _intended_command(word: str, rest: Sequence[str], known: Collection[str]) -> str | None:
    """The top-level command that ``word`` most likely stands for.

    ``rest`` has the words that follow. The guesses go from the most specific to the least: a noun and a verb
    as two words (``map delete``), another tool's command (``hgetall``), a compound (``map-delete``), and
    finally a similar spelling.
    """
    parts = _parts(word)
    if len(parts) == 1 and rest:
        if word in ("kv", "snapshot") and rest[0] in known:  # as in `consul kv put`
            return rest[0]
        if word in _NOUNS and (suggestion := _combined(word, rest[0])):
            return suggestion
    if OTHER_NAMES.get(parts[0], parts[0]) == "account":
        action = _ACCOUNT_ACTIONS.get(_VERBS.get([*parts[1:], *rest, ""][0], ""))
        return f"account {action}" if action else "account"
    if word in OTHER_NAMES:
        return OTHER_NAMES[word]
    if len(parts) > 1 and (suggestion := _combined(*parts[:2]) or _combined(parts[1], parts[0])):
        return suggestion
    if parts[0] in _NOUNS and _NOUNS[parts[0]] in _TYPE_HINTS:
        return _nearest(word, known, cutoff=0.85)  # the commands of a type all look alike
    if len(parts) > 1 and parts[0] in known and parts[0] != "leave":
        return parts[0]
    if rest and rest[0] in known and rest[0] != "leave" and _nearest(word, known) is None:
        return rest[0]
    commands = set(known) - {"leave"}  # following that suggestion by mistake would stop a node
    suggestion = _nearest(word, {*commands, *OTHER_NAMES}, cutoff=0.8) or _nearest(word, commands)
    return suggestion and OTHER_NAMES.get(suggestion, suggestion)


def _parts(word: str) -> list[str]:
    """Split ``map-list``, ``map_list`` and ``maplist``."""
    joined = re.fullmatch(r"(set|map)(\w+)", word)
    return list(joined.groups()) if joined and joined[2] in _VERBS else re.split(r"[-_.:]", word)


def _combined(noun: str, verb: str) -> str | None:
    """Return the command for a noun and a possibly misspelled verb, such as ``map`` and ``delete``."""
    if noun not in _NOUNS:
        return None
    return COMBINATIONS[_NOUNS[noun]].get(_VERBS.get(_nearest(verb, _VERBS, cutoff=0.75) or "", ""))


def _nearest(word: str, known: Iterable[str], cutoff: float = 0.65) -> str | None:
    return next(iter(get_close_matches(word, list(known), n=1, cutoff=cutoff)), None)
