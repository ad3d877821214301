"""The five stores: how each is started, written to in bulk, and read at one node.

All keep their default timers. Other settings differ from the defaults only where ``settings`` says so.
"""

import hashlib
import hmac
import json
import shutil
import socket
import subprocess
import sys
import time
from base64 import b64decode, b64encode
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import combinations, permutations
from pathlib import Path
from secrets import token_hex
from typing import Any, ClassVar

import kvgossip
from bench.healing.store import (
    NODE_COUNT,
    QUORUM_TIMEOUT_S,
    REQUEST_TIMEOUT_S,
    Store,
    StoreError,
    Values,
    host_of,
    post_json,
    request,
)
from kvgossip.lab.local_cluster import LocalCluster, NodeProcess

_FROM_CONDA = "run `micromamba create -p DIR -c conda-forge {}`, and add DIR/bin to the end of PATH"


class Kvgossip(Store):
    name = title = "kvgossip"
    settings = "defaults (every write is synced), encrypted peer links; writes with `/v1/batch`"
    program = sys.executable
    flags: ClassVar[Sequence[str]] = ()

    @classmethod
    @contextmanager
    def unstarted_nodes(cls) -> Iterator[list[NodeProcess]]:
        with LocalCluster(NODE_COUNT, flags=cls.flags) as cluster:
            yield cluster.nodes

    def version(self) -> str:
        return kvgossip.__version__

    def start(self) -> None:
        for node in self.nodes:
            node.start()
        for node in self.nodes:
            self.retry("become ready", partial(request, node, "GET", "/readyz"))

    def write(self, node: NodeProcess, values: Values, timeout_s: float = REQUEST_TIMEOUT_S) -> None:
        lines = [{"op": "put", "key": key, "value": value} for key, value in values.items()]
        results = self._batch(node, lines, timeout_s)
        if sum(result["status"] < 300 for result in results) != len(values):
            raise StoreError(f"{node.name} rejected a part of a batch")

    def read(self, node: NodeProcess, keys: Sequence[str]) -> Values:
        results = self._batch(node, [{"op": "get", "key": key} for key in keys], REQUEST_TIMEOUT_S)
        return {each["key"]: _decode(each["value_base64"]) for each in results if each["status"] == 200}

    def _batch(self, node: NodeProcess, lines: Sequence[object], timeout_s: float) -> list[Any]:
        body = "".join(f"{json.dumps(line)}\n" for line in lines)
        response = request(node, "POST", "/v1/batch", body, timeout_s=timeout_s)
        return [json.loads(line) for line in response.splitlines()]


class Etcd(Store):
    name = title = program = "etcd"
    settings = (
        "defaults (every write is synced), a follower is cut off; writes with transactions of 128 keys,"
        " serializable reads"
    )
    installation = "install Debian's etcd-server"
    ports = (2379, 2380)
    batch_keys = 128  # the default of --max-txn-ops
    waits_for_quorum = True

    def start(self) -> None:
        members = ",".join(f"{node.name}=http://{node.peer}" for node in self.nodes)
        for node in self.nodes:
            peer_url = f"http://{node.peer}"
            node.command += [
                *("etcd", "--name", node.name, "--data-dir", str(node.data_dir)),
                *("--listen-client-urls", node.url, "--advertise-client-urls", node.url),
                *("--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url),
                *("--initial-cluster", members),
            ]
        *majority, minority = self.nodes
        for node in majority:
            node.start()
        # The third member starts after the election, so that it is a follower.
        self.retry("elect a leader", partial(self.write, majority[0], {"elected": "yes"}, QUORUM_TIMEOUT_S))
        minority.start()

    def write(self, node: NodeProcess, values: Values, timeout_s: float = REQUEST_TIMEOUT_S) -> None:
        puts = [{"requestPut": {"key": _encode(key), "value": _encode(values[key])}} for key in values]
        post_json(node, "/v3/kv/txn", {"success": puts}, timeout_s=timeout_s)

    def read(self, node: NodeProcess, keys: Sequence[str]) -> Values:
        gets = [{"requestRange": {"key": _encode(key), "serializable": True}} for key in keys]
        responses = post_json(node, "/v3/kv/txn", {"success": gets})["responses"]
        return self._values([each["response_range"] for each in responses])

    def read_range(self, node: NodeProcess, keys: Sequence[str]) -> Values:
        query = {"key": _encode(keys[0]), "range_end": _encode(f"{keys[-1]}\0"), "serializable": True}
        return self._values([post_json(node, "/v3/kv/range", query)])

    def _values(self, ranges: Sequence[Any]) -> Values:
        return {_decode(kv["key"]): _decode(kv["value"]) for each in ranges for kv in each.get("kvs", ())}


class Redis(Store):
    name, title, program = "redis", "Redis", "redis-server"
    settings = (
        "a primary and two replicas, of which one is cut off; `appendonly yes`, `appendfsync always`,"
        " `repl-diskless-sync-max-replicas 2`, no snapshots, no Sentinel; writes with `MSET`"
    )
    installation = "install Debian's redis-server (7.0 or later)"
    ports = (6379, 6379)

    def start(self) -> None:
        primary = self.nodes[0]
        for node in self.nodes:
            node.command += [
                *("redis-server", "--bind", host_of(node), "--protected-mode", "no"),
                *("--dir", str(node.data_dir), "--save", ""),
                *("--appendonly", "yes", "--appendfsync", "always"),
                # This only shortens the start: the primary would wait 5 s for further replicas.
                *("--repl-diskless-sync-max-replicas", str(NODE_COUNT - 1)),
                *(() if node is primary else ("--replicaof", *primary.api.split(":"))),
            ]
            node.start()
            self.retry("start", partial(self.read, node, ["started"]))

    def write(self, node: NodeProcess, values: Values, timeout_s: float = REQUEST_TIMEOUT_S) -> None:
        self._call(node, ["MSET", *(word for pair in values.items() for word in pair)], timeout_s)

    def read(self, node: NodeProcess, keys: Sequence[str]) -> Values:
        found = self._call(node, ["MGET", *keys], REQUEST_TIMEOUT_S)
        return {key: value for key, value in zip(keys, found, strict=True) if value is not None}

    def _call(self, node: NodeProcess, words: Sequence[str], timeout_s: float) -> list[str | None]:
        """Return the elements of an array reply, or none for a status. All strings are one line of ASCII."""
        command = f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
        with (
            socket.create_connection((host_of(node), self.ports[0]), timeout_s) as connection,
            connection.makefile() as reply,
        ):
            connection.sendall(command.encode())
            head = reply.readline().strip()
            if not head.startswith(("+", "*")):
                raise StoreError(f"{words[0]} at {node.name}: {head or 'no reply'}")
            count = int(head[1:]) if head.startswith("*") else 0
            return [None if reply.readline() == "$-1\n" else reply.readline().strip() for _ in range(count)]


class Garage(Store):
    name, title, program = "garage", "Garage", "garage"
    settings = (
        '`replication_factor = 3`, `consistency_mode = "dangerous"` (quorums of one), LMDB without fsync'
        " (the default), logs only warnings; writes with K2V's `InsertBatch`, under one partition key"
    )
    installation = _FROM_CONDA.format("garage")
    ports = (3904, 3901)

    _KEY_ID, _SECRET, _RPC_SECRET = f"GK{token_hex(12)}", token_hex(32), token_hex(32)

    def version(self) -> str:
        """conda-forge's build reports only a commit, so its package supplies the release."""
        reported = subprocess.check_output(["garage", "--version"], text=True).split()[1]
        packages = _installed_path("garage").parents[1].glob("conda-meta/garage-[0-9]*.json")
        return next((f"{path.name.split('-')[1]} ({reported})" for path in packages), reported)

    def start(self) -> None:
        for node in self.nodes:
            (node.data_dir / "garage.toml").write_text(
                f'metadata_dir = "{node.data_dir}/meta"\ndata_dir = "{node.data_dir}/data"\n'
                f'replication_factor = {NODE_COUNT}\nconsistency_mode = "dangerous"\n'
                f'rpc_bind_addr = "{node.peer}"\nrpc_public_addr = "{node.peer}"\n'
                f'rpc_secret = "{self._RPC_SECRET}"\n'
                f'[s3_api]\ns3_region = "garage"\n[k2v_api]\napi_bind_addr = "{node.api}"\n'
            )
            # By default, Garage logs every request.
            node.command += ["env", "RUST_LOG=warn", *self._command(node), "server"]
            node.start()
        for node in self.nodes:
            self.retry("start", partial(self._administer, node, "status"))
        ids = {node.name: self._administer(node, "node id -q") for node in self.nodes}
        for node, other in combinations(self.nodes, 2):
            self._administer(node, f"node connect {ids[other.name]}")
        for command in (
            *(f"layout assign -z {name} -c 1G {node_id[:16]}" for name, node_id in ids.items()),
            "layout apply --version 1",
            "bucket create keys",
            f"key import --yes {self._KEY_ID} {self._SECRET}",
            f"bucket allow --read --write keys --key {self._KEY_ID}",
        ):
            self.retry(f"accept `{command[:14]}`", partial(self._administer, self.nodes[0], command))

    def write(self, node: NodeProcess, values: Values, timeout_s: float = REQUEST_TIMEOUT_S) -> None:
        items = [{"pk": "heal", "sk": key, "ct": None, "v": _encode(values[key])} for key in values]
        self._post(node, "", items, timeout_s)

    def read(self, node: NodeProcess, keys: Sequence[str]) -> Values:
        return self._search(node, [{"start": key, "singleItem": True} for key in keys])

    def read_range(self, node: NodeProcess, keys: Sequence[str]) -> Values:
        return self._search(node, [{"start": keys[0], "limit": len(keys)}])

    def _search(self, node: NodeProcess, queries: Sequence[dict[str, object]]) -> Values:
        body = [{"partitionKey": "heal", **query} for query in queries]
        results = json.loads(self._post(node, "search=", body, REQUEST_TIMEOUT_S))
        # Siblings are joined, so that they differ from the one right value.
        return {item["sk"]: ",".join(map(_decode, item["v"])) for each in results for item in each["items"]}

    def _post(self, node: NodeProcess, query: str, document: object, timeout_s: float) -> bytes:
        """Send a request with an AWS Signature Version 4."""
        body, now = json.dumps(document), time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        scope = f"{now[:8]}/garage/k2v/aws4_request"
        headers = {"host": node.api, "x-amz-content-sha256": _sha256(body), "x-amz-date": now}
        names, lines = ";".join(headers), [f"{name}:{value}" for name, value in headers.items()]
        canonical = "\n".join(["POST", "/keys", query, *lines, "", names, _sha256(body)])
        signature = f"AWS4{self._SECRET}".encode()
        for part in (*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{_sha256(canonical)}"):
            signature = hmac.digest(signature, part.encode(), "sha256")
        headers["Authorization"] = (
            f"AWS4-HMAC-SHA256 Credential={self._KEY_ID}/{scope}, SignedHeaders={names},"
            f" Signature={signature.hex()}"
        )
        return request(node, "POST", f"/keys?{query}" if query else "/keys", body, headers, timeout_s)

    def _command(self, node: NodeProcess) -> list[str]:
        return ["garage", "-c", str(node.data_dir / "garage.toml")]

    def _administer(self, node: NodeProcess, words: str) -> str:
        done = subprocess.run([*self._command(node), *words.split()], capture_output=True, text=True)
        if done.returncode:
            raise StoreError(done.stderr.strip()[-300:])
        return done.stdout.strip()


class Couchdb(Store):
    name, title, program = "couchdb", "CouchDB", "couchdb"
    settings = (
        "three single-node servers, with continuous replication in both directions between each pair;"
        " logs only warnings; writes with `_bulk_docs`"
    )
    installation = _FROM_CONDA.format("couchdb")
    ports = (5984, 5984)

    _PASSWORD = token_hex(16)

    def version(self) -> str:
        return str(json.loads(request(self.nodes[0], "GET", "/"))["version"])

    def start(self) -> None:
        defaults = _installed_path("couchdb").parents[1] / "etc/default.ini"
        for node in self.nodes:
            local = node.data_dir / "local.ini"
            local.write_text(
                f"[couchdb]\nsingle_node = true\ndatabase_dir = {node.data_dir}\n"
                f"view_index_dir = {node.data_dir}\n[chttpd]\nbind_address = {host_of(node)}\n"
                f"[log]\nlevel = warning\n[admins]\nadmin = {self._PASSWORD}\n"
            )
            node.command += [
                *("env", f"COUCHDB_INI_FILES={defaults} {local}", f"HOME={node.data_dir}"),
                *(f"ERL_FLAGS=-setcookie {self._PASSWORD}", "couchdb"),
            ]
            node.start()
        for node in self.nodes:
            self.retry("start", partial(request, node, "GET", "/_users", headers=self._login()))
            request(node, "PUT", "/keys", headers=self._login())
        for source, target in permutations(self.nodes, 2):
            job = {"source": self._database(source), "target": self._database(target), "continuous": True}
            self.retry("start replicating", partial(post_json, target, "/_replicate", job, self._login()))

    def write(self, node: NodeProcess, values: Values, timeout_s: float = REQUEST_TIMEOUT_S) -> None:
        documents = [{"_id": key, "value": value} for key, value in values.items()]
        results = post_json(node, "/keys/_bulk_docs", {"docs": documents}, self._login(), timeout_s)
        if not all(result.get("ok") for result in results):
            raise StoreError(f"{node.name} rejected a part of a batch")

    def read(self, node: NodeProcess, keys: Sequence[str]) -> Values:
        return self._documents(node, {"keys": keys})

    def read_range(self, node: NodeProcess, keys: Sequence[str]) -> Values:
        return self._documents(node, {"start_key": keys[0], "end_key": keys[-1]})

    def _documents(self, node: NodeProcess, query: dict[str, object]) -> Values:
        rows = post_json(node, "/keys/_all_docs?include_docs=true", query, self._login())["rows"]
        return {row["id"]: row["doc"]["value"] for row in rows if row.get("doc")}

    def _database(self, node: NodeProcess) -> dict[str, object]:
        return {"url": f"{node.url}/keys", "headers": self._login()}

    def _login(self) -> dict[str, str]:
        return {"Authorization": f"Basic {_encode(f'admin:{self._PASSWORD}')}"}


STORES: dict[str, type[Store]] = {store.name: store for store in (Kvgossip, Etcd, Redis, Garage, Couchdb)}


def _installed_path(program: str) -> Path:
    return Path(shutil.which(program) or program).resolve()


def _encode(text: str) -> str:
    return b64encode(text.encode()).decode()


def _decode(text: str) -> str:
    return b64decode(text).decode()


def _sha256(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()
