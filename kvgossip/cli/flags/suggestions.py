"""Builds "did you mean" suggestions for unknown commands and flags.

An unknown command is usually a typo, another store's name for the command (``hgetall``), or a guess that
combines a type with a verb (``map-delete``, ``list-sets``, ``set count``). An unknown flag is usually a typo,
or a flag of etcd, Consul or Redis. This module is imported only after a mistake.
"""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from difflib import get_close_matches

from kvgossip.cli.flags.interval_hints import guessed_interval
from kvgossip.cli.terminal.output import escape


def _index_by_synonym(table: Mapping[str, str]) -> dict[str, str]:
    """Turn ``{"delete": "erase unset"}`` into ``{"erase": "delete", "unset": "delete"}``."""
    return {word: meaning for meaning, words in table.items() for word in words.split()}


OTHER_NAMES = _index_by_synonym(
    {
        "--version": "version",
        "account": "accounts acl auth login passwd password role token user users",
        "incr": "counter incrby increment",
        "incr KEY -1": "decr decrby decrement",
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
        "map-incr": "hincrby",
        "map-get": "hexists hget hgetall hkeys hlen hmget hscan hvals maps",
        "map-remove": "hdel",
        "map-set": "hmset hset",
        "members": "cluster member node nodes peers",
        "gc": "tombstones",
        "revert": "rollback undelete undo",
        "serve": "agent server start",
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

_COPY = (
    "To copy a key, run `kvgossip get KEY -o json | kvgossip put OTHER --from-json`. To copy a prefix, run"
    " `kvgossip export old/ --strip-prefix | kvgossip import --prefix new/`."
)
_NO_TRANSACTIONS = "There are no transactions; `kvgossip batch` runs many independent operations."
_STOP = "To stop a node, send it SIGTERM. To remove it, run `kvgossip leave`."
EXPLANATIONS = _index_by_synonym(
    {
        _COPY: "copy cp move mv",
        _NO_TRANSACTIONS: "multi transaction txn",
        _STOP: "leave-cluster shutdown stop",
        "Every node serves the web UI at /ui, such as http://127.0.0.1:7700/ui.": "dashboard ui web",
        "There are no locks; see `kvgossip set --help` for conditional writes.": "elect lock unlock",
        "There are no lists or sorted sets; see `kvgossip help` for the data types.": (
            "lpop lpush lrange rpop rpush zadd zrange zrem"
        ),
    }
)
"""Explanations for commands of other tools that have no equivalent."""

_NOUNS = _index_by_synonym(
    {
        "set": "set sets",
        "map": "map maps hash hashes dict",
        "counter": "counter counters",
        "key": "key keys kv",
        "node": "node nodes member members peer peers cluster",
    }
)
_VERBS = _index_by_synonym(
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
    "set": _index_by_synonym(
        {
            "set-list": "list get",
            "set-list SET --count": "count",
            "set-add": "set add",
            "set-remove": "remove",
            "set-remove SET --all": "clear",
            "touch SET --kind set --ttl 60s": "expire",
        }
    ),
    "map": _index_by_synonym(
        {
            "map-get": "list get count",
            "map-get MAP --sum": "sum",
            "map-set": "set",
            "map-incr": "add",
            "map-remove": "remove",
            "map-remove MAP --all": "clear",
            "touch MAP --kind map --ttl 60s": "expire",
        }
    ),
    "counter": _index_by_synonym(
        {
            "list": "list",
            "get": "get",
            "set": "set",
            "incr": "add",
            "delete": "remove clear",
            "touch KEY --ttl 60s": "expire",
        }
    ),
    "key": _index_by_synonym(
        {
            "list": "list",
            "get": "get",
            "list --count": "count",
            "set": "set add",
            "delete": "remove clear",
            "touch KEY --ttl 60s": "expire",
        }
    ),
    "node": _index_by_synonym(
        {"members": "list get count", "invite": "add", "forget": "remove", "status": "status"}
    ),
}
"""The command for a noun and a verb: ``COMBINATIONS["map"]["add"]`` is ``map-incr``."""
_TYPE_HINTS = {
    "set": "The commands for sets are set-add, set-remove and set-list.",
    "map": "The commands for maps are map-set, map-get, map-remove and map-incr.",
}
_ACCOUNT_ACTIONS = _index_by_synonym({"list": "list get", "add": "add set", "remove": "remove clear"})

CLIENTS = "*"
"""Stands for every command that has the flags which a hint names, and ``--url``."""
_FLAG_HINTS = {
    "serve": {
        "--seeds HOST": (
            "join retry-join join-wan retry-join-wan initial-cluster discovery discovery-srv peers"
            " replicaof slaveof"
        ),
        "--listen HOST:PORT": "listen-client-urls client http-addr http-port https-port host addr address",
        "--listen HOST:PORT, or --redis-listen HOST:PORT for Redis clients": "port p tls-port",
        "--listen HOST:PORT for clients, or --peer-listen HOST:PORT for other nodes": "bind",
        "--peer-listen HOST:PORT": "listen-peer-urls serf-lan-bind serf-lan-port server-port cluster-port",
        "--advertise-api HOST:PORT": "advertise-client-urls",
        "--advertise-peer HOST:PORT": "initial-advertise-peer-urls advertise advertise-wan",
        "--advertise-redis HOST:PORT": "cluster-announce-ip replica-announce-ip",
        "--node NAME": "name node-id",
        "--cluster NAME": "initial-cluster-token",
        "--zone NAME": "datacenter dc",
        "--tag KEY=VALUE": "node-meta",
        "--data-dir DIR": "dir wal-dir dbfilename appendonly save",
        "--config FILE": "config-file config-dir",
        "--secret-file FILE": "encrypt masterauth primaryauth",
        "--accounts FILE": "requirepass aclfile user auth-token password",
        "--tls-cert FILE": "cert-file tls-cert-file",
        "--tls-key FILE": "key-file tls-key-file",
        "--peer-tls-cert FILE": "peer-cert-file",
        "--peer-tls-key FILE": "peer-key-file",
        "--tls-ca FILE": "trusted-ca-file peer-trusted-ca-file tls-ca-cert-file ca-file",
        "--allow-origin ORIGIN": "cors",
        "--allow-host NAME": "host-whitelist",
        "There is no leader, and all nodes are equal. To form a cluster, use --seeds HOST.": (
            "server bootstrap bootstrap-expect initial-cluster-state election-timeout cluster-enabled"
        ),
        "Use --in-memory for a node that keeps no data. By default, a node listens only on loopback.": "dev",
        "Omit it: every node serves the web UI at /ui.": "ui",
        "A node runs in the foreground. Use a service manager, such as systemd.": "daemonize",
    },
    "get delete": {"--prefix PREFIX": "recurse recursive"},
    "get list": {"--replicas majority": "consistency consistent"},
    "get": {
        "`kvgossip list PREFIX`": "keys keys-only",
        "`kvgossip list PREFIX --count`": "count-only",
        "`kvgossip list --start KEY`": "from-key",
        "`kvgossip history KEY`": "rev",
        "--output json": "detailed",
        "Omit it: for a single key, only the value is printed.": "print-value-only raw",
    },
    "list": {
        "--count": "count-only",
        "--start KEY": "from-key",
        "--reverse": "order",
        "`kvgossip list PREFIX`": "pattern scan recurse keys-only",
    },
    "set put": {"--ttl DURATION": "lease ex px", "--if-match ETAG": "cas modify-index", "--if-absent": "nx"},
    "set": {"`kvgossip put KEY`, which reads stdin": "x"},
    "members status": {"--wide": "detailed"},
    "mirror": {
        "--from URL": "endpoints",
        "--from-ca-file FILE": "cacert",
        "--to-ca-file FILE": "dest-cacert",
    },
    "account": {"--password-file FILE": "password new-user-password"},
    CLIENTS: {
        "--url HOST:PORT": "endpoints endpoint http-addr addr address server host h port p u uri",
        "--url https://HOST:PORT": "tls",
        "--ca-file FILE": "cacert cacertdir ca-path",
        "Certificates are always verified. To trust another CA, use --ca-file FILE.": (
            "insecure insecure-skip-tls-verify"
        ),
        "To authenticate, use --token-file FILE, or put the user and password in KVGOSSIP_URL.": (
            "a pass password askpass user token cert client-cert client-key"
        ),
        "--timeout DURATION": "dial-timeout command-timeout",
        "--output FORMAT": "write-out w format",
        "--output json": "json",
    },
}
OTHER_FLAGS = {commands: _index_by_synonym(hints) for commands, hints in _FLAG_HINTS.items()}
"""For some commands, the hint for each flag of etcd, etcdctl, Consul, redis-server and redis-cli.

The flags have no dashes here, because Consul accepts one or two. A hint is a sentence, or what to type.
"""
_SECRET_FLAG = re.compile(
    r"--?(a|u|pass|user|token|encrypt|requirepass|masterauth|primaryauth|[\w-]*password)(=.*)?", re.DOTALL
)


def unknown_command(words: Sequence[str], path: Sequence[str], known: Collection[str]) -> str:
    """The error for the first of ``words``, which is not among the ``known`` commands below ``path``."""
    program = " ".join(("kvgossip", *path))
    word, rest = words[0].lower(), words[1:]
    problem = f"unknown command '{escape(words[0])}'."
    advice = f"`{program} --help` lists the commands." if path else "`kvgossip help` lists the commands."
    suggestion: str | None
    if word in known:  # only the case was wrong
        suggestion = word
    elif path:
        action = _account_action(word)
        suggestion = action if action in known else _nearest(word, known)
    elif word in EXPLANATIONS:
        return f"{problem} {EXPLANATIONS[word]}"
    else:
        suggestion = _intended_command(word, rest, known)
        first_part, *_ = _parts(word)
        if first_part in _NOUNS:
            advice = _TYPE_HINTS.get(_NOUNS[first_part], advice)
    if suggestion is not None:
        advice = f"Did you mean `{program} {suggestion}`?"
    return f"{problem} {advice}"


def set_command(verb: str) -> str | None:
    """The command that ``kvgossip set VERB ...`` probably means, as in ``set add admins ada``."""
    return COMBINATIONS["set"].get(_VERBS.get(verb, ""))


def flag_hint(flag: str, path: Sequence[str], flags: Collection[str]) -> str | None:
    """Advise on another store's ``flag``, which was given to the command at ``path``, which has ``flags``."""
    if f"-{flag}" in flags:  # as in Consul's -data-dir
        return f"Did you mean -{flag}?"
    for commands, hints in OTHER_FLAGS.items():
        applies = "--url" in flags if commands == CLIENTS else path[0] in commands.split()
        hint = hints.get(flag.lstrip("-"))
        if applies and hint and all(ours in flags for ours in _flags_named_by(hint)):
            return f"Did you mean {hint}?" if hint.startswith(("-", "`")) else hint
    if "--anti-entropy-interval" in flags and (interval := guessed_interval(flag)):  # the command runs nodes
        if interval.flag:
            return f"Did you mean {interval.flag}?"
        return f"Did you mean the variable {interval.variable}? {interval.explanation}"
    return None


def is_secret_flag(word: str) -> bool:
    """Whether ``word`` is a flag with which another store takes a password, a token or a key."""
    return _SECRET_FLAG.fullmatch(word) is not None


def nearest_flag(word: str, flags: Iterable[str]) -> str | None:
    suggestion = _nearest(word.lstrip("-"), [flag[2:] for flag in flags if flag.startswith("--")])
    return f"--{suggestion}" if suggestion else None


def _flags_named_by(hint: str) -> list[str]:
    """Return the flags in a hint, except those of other commands, which are in backticks."""
    return re.findall(r"--[\w-]+", re.sub("`.*?`", "", hint))


def _intended_command(word: str, rest: Sequence[str], known: Collection[str]) -> str | None:
    """Guess the top-level command from ``word`` and the words after it. The most specific guess wins."""
    next_word = rest[0] if rest else ""
    return (
        _guess_from_two_words(word, next_word, known)
        or _guess_account_command(word, next_word)
        or OTHER_NAMES.get(word)
        or _guess_from_compound(word)
        or _guess_from_spelling(word, next_word, known)
    )


def _guess_from_two_words(word: str, next_word: str, known: Collection[str]) -> str | None:
    """Suggest ``map-remove`` for ``map delete``, and ``put`` for Consul's ``kv put``."""
    if word in ("kv", "snapshot") and next_word in known:
        return next_word
    return _combined(word, next_word)


def _guess_account_command(word: str, next_word: str) -> str | None:
    """Suggest ``account remove`` for ``user rm`` or ``user-rm``."""
    noun, verb, *_ = (*_parts(word), next_word)
    if OTHER_NAMES.get(noun, noun) != "account":
        return None
    action = _account_action(verb)
    return f"account {action}" if action else "account"


def _guess_from_compound(word: str) -> str | None:
    """Suggest ``map-remove`` for ``map-delete`` or ``delete-map``."""
    parts = _parts(word)
    if len(parts) < 2:
        return None
    return _combined(parts[0], parts[1]) or _combined(parts[1], parts[0])


def _guess_from_spelling(word: str, next_word: str, known: Collection[str]) -> str | None:
    """Suggest a command that the input contains or resembles, such as ``status`` for ``stauts``."""
    first_part, *other_parts = _parts(word)
    if _NOUNS.get(first_part) in ("set", "map"):
        return _nearest(word, known, cutoff=0.85)  # be strict, since the commands of a type all look alike
    safe_commands = set(known) - {"leave"}  # following that suggestion by mistake would stop a node
    if other_parts and first_part in safe_commands:  # as in `backup-now`
        return first_part
    if next_word in safe_commands and _nearest(word, known) is None:  # as in `db backup`
        return next_word
    # The name of another tool's command must match more closely than one of ours.
    similar = _nearest(word, {*safe_commands, *OTHER_NAMES}, cutoff=0.8) or _nearest(word, safe_commands)
    return OTHER_NAMES.get(similar, similar) if similar else None


def _account_action(verb: str) -> str | None:
    return _ACCOUNT_ACTIONS.get(_VERBS[verb]) if verb in _VERBS else None


def _parts(word: str) -> list[str]:
    """Split ``map-list``, ``map_list`` and ``maplist``."""
    joined = re.fullmatch(r"(set|map)(\w+)", word)
    return list(joined.groups()) if joined and joined[2] in _VERBS else re.split(r"[-_.:]", word)


def _combined(noun: str, verb: str) -> str | None:
    """Return the command for a noun and a possibly misspelled verb, such as ``map`` and ``delete``."""
    if noun not in _NOUNS:
        return None
    corrected_verb = _nearest(verb, _VERBS, cutoff=0.75)
    if corrected_verb is None:
        return None
    commands_by_verb = COMBINATIONS[_NOUNS[noun]]
    return commands_by_verb.get(_VERBS[corrected_verb])


def _nearest(word: str, known: Iterable[str], cutoff: float = 0.65) -> str | None:
    """Return the most similar known word, if its similarity (from 0 to 1) reaches ``cutoff``."""
    return next(iter(get_close_matches(word, list(known), n=1, cutoff=cutoff)), None)
