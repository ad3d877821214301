"""Every request of the client, the CLI and the web UI, and every path in the docs, names a route of the node.

Python requests are found in the source, so that rarely used ones count too. The search starts at ``Request``,
and follows each function that passes its own parameters on as the method or the target. In a *pattern*,
``{name}`` stands for such a parameter, and ``{}`` for any other unknown text. A request whose method or path
stays unknown fails the test.
"""

import ast
import re
from itertools import product
from pathlib import Path

import pytest

from kvgossip.api.routes.table import METHODS, find_resource

ROOT = Path(__file__).parents[1]
UNKNOWN = "{}"
PLACEHOLDER = re.compile(r"\{(\w*)\}")
TARGET_BUILDERS = {"target_of": "/v1/%s/{}", "key_target": "/v1/%s/{}", "prefix_target": "/v1/%s?"}
TARGET_REUSERS = {
    "tools/watch/file_origin.py",
    "client/following/node_health.py",
    "client/following/node_search.py",
    "client/following/subscription.py",
    "client/http/timeouts.py",
}
"""These GET the target of a watch or of a prefix delete, which is checked where it is built."""
PROXY_PROBE = ("client/http/redirects.py", "HEAD", UNKNOWN)
"""This asks a proxy about the path of a write that it has redirected. That path is checked with the write."""


def has_route(method, pattern):
    """Whether some data type in place of the placeholders makes a route. None stands for any method."""
    for kind in ("kv", "mv", "set", "map"):
        routes = find_resource(PLACEHOLDER.sub(kind, pattern.partition("?")[0])).routes
        if method in routes or (method is None and routes):
            return True
    return False


def name_of(node):
    return getattr(node, "attr", None) or getattr(node, "id", "")


def parameters_of(function):
    return [each.arg for each in function.args.args if each.arg != "self"] if function else []


class Module:
    """The calls of one source file, and the patterns that their arguments can have."""

    def __init__(self, source):
        self.calls = []
        self._values = {}
        """The expressions by function and local name. Globals, attributes and results are under None."""
        self._visit(ast.parse(source), ())

    def _visit(self, node, scopes):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            scopes = (node, *scopes)
        elif isinstance(node, ast.Call):
            self.calls.append((node, scopes))
        elif isinstance(node, ast.Assign):
            self._bind(node.targets[0], node.value, scopes)
        elif isinstance(node, ast.For | ast.comprehension):
            self._bind(node.target, node.iter, scopes)
        elif isinstance(node, ast.Return):
            self._values.setdefault((None, f"{scopes[0].name}()"), []).append((node.value, scopes))
        for child in ast.iter_child_nodes(node):
            self._visit(child, scopes)

    def _bind(self, target, value, scopes):
        if isinstance(target, ast.Tuple) and isinstance(value, ast.Tuple):
            for pair in zip(target.elts, value.elts, strict=False):
                self._bind(*pair, scopes)
        elif name := name_of(target):
            owner = scopes[0] if scopes and isinstance(target, ast.Name) else None
            self._values.setdefault((owner, name), []).append((value, scopes))

    def patterns(self, node, scopes, visited=()):
        def of(*nodes):
            return {pattern for each in nodes for pattern in self.patterns(each, scopes, visited)}

        match node:
            case ast.Constant(str(text)):
                return {text}
            case ast.JoinedStr(parts):
                return set(map("".join, product(*map(of, parts))))
            case ast.BinOp(left, ast.Add(), right):
                return set(map("".join, product(of(left), of(right))))
            case ast.IfExp(_, first, second):
                return of(first, second)
            case (
                ast.FormattedValue(inner)
                | ast.Subscript(inner)
                | ast.ListComp(inner)
                | ast.GeneratorExp(inner)
            ):
                return of(inner)
            case ast.Dict(_, [_, *_] as choices) | ast.Tuple([_, *_] as choices):
                return of(*choices)
            case ast.Call(function, [kind, *_]) if name_of(function) in TARGET_BUILDERS:
                return {TARGET_BUILDERS[name_of(function)] % each for each in of(kind)}
            case ast.Call(function):
                return self._look_up(f"{name_of(function)}()", (), visited)
            case _:
                return self._look_up(name_of(node), scopes if isinstance(node, ast.Name) else (), visited)

    def _look_up(self, name, scopes, visited):
        for owner in (*scopes, None):
            if name in parameters_of(owner):
                return {f"{{{name}}}"}
            if (key := (owner, name)) in visited:
                return set()
            if key in self._values:
                found = {
                    each for value in self._values[key] for each in self.patterns(*value, (*visited, key))
                }
                return {each if owner else PLACEHOLDER.sub(UNKNOWN, each) for each in found} or {UNKNOWN}
        return {UNKNOWN}

    def substitute(self, pattern, arguments, scopes):
        """Return the patterns that result from passing ``arguments`` for the parameters in ``pattern``."""
        parts = PLACEHOLDER.split(pattern)
        choices = [
            self.patterns(arguments.get(part), scopes) if i % 2 else {part} for i, part in enumerate(parts)
        ]
        return {"".join(each).partition("?")[0] for each in product(*choices)}


def find_requests(modules):
    """Yield the file, the line, the method and the path pattern of each request."""
    senders = [(None, "Request", ["method", "target"], "{method}", "{target}")]
    for home, name, parameters, *templates in senders:  # the loop appends the wrappers that it finds
        for file, module in modules.items():
            for call, scopes in module.calls if home in (None, file) else ():
                if name_of(call.func) != name or not (call.args or call.keywords):
                    continue
                if isinstance(call.func, ast.Name) and any(name in parameters_of(each) for each in scopes):
                    continue  # a callback of the same name
                arguments = dict(zip(parameters, call.args, strict=False))
                arguments |= {keyword.arg: keyword.value for keyword in call.keywords}
                for method, path in product(
                    *(module.substitute(each, arguments, scopes) for each in templates)
                ):
                    if re.match(r"\{\w", method) or re.match(r"\{\w", path):
                        wrapper = scopes[0]
                        private_to = file if wrapper.name.startswith("_") else None
                        sender = (private_to, wrapper.name, parameters_of(wrapper), method, path)
                        if wrapper.name == "__init__":
                            yield file, call.lineno, method, UNKNOWN
                        elif sender not in senders:
                            senders.append(sender)
                    else:
                        yield file, call.lineno, method, path


def find_targets(modules):
    """Like ``find_requests``, for each target that is built, whatever its method."""
    for file, module in modules.items():
        for call, scopes in module.calls:
            for node in [call] if name_of(call.func) in TARGET_BUILDERS else call.args:
                for path in module.patterns(node, scopes):
                    if re.fullmatch(r"/v1/[\w{]\S*", path):
                        yield file, call.lineno, None, path


def wrong_requests(requests):
    return [
        f"{file}:{line}: {method} {path}"
        for file, line, method, path in requests
        if not has_route(method, path)
        and (file, method, path) != PROXY_PROBE
        and not (file in TARGET_REUSERS and method == "GET" and path.partition("&")[0] == UNKNOWN)
    ]


def sources(*globs):
    files = sorted(file for glob in globs for file in ROOT.glob(glob))
    assert files
    return {file.relative_to(ROOT).as_posix(): file.read_text(encoding="utf-8") for file in files}


def test_every_request_of_the_client_and_the_cli_has_a_route():
    texts = sources(
        "kvgossip/client/**/*.py", *(f"kvgossip/{name}/**/*.py" for name in ("cli", "lab", "tools"))
    )
    modules = {file.removeprefix("kvgossip/"): Module(text) for file, text in texts.items()}
    requests = list(find_requests(modules))
    assert not wrong_requests([*requests, *find_targets(modules)])
    found = {(method, path) for _, _, method, path in requests}
    assert {method for method, _ in found} == METHODS
    assert {("GET", "/v1/backup"), ("GET", "/livez"), ("PATCH", "/v1/accounts/{}")} <= found


@pytest.mark.parametrize(
    ("source", "wrong"),
    [
        ('Request("GET", "/v1/members")', "GET /v1/members"),
        ('Request(method="PUT", target="/v1/status")', "PUT /v1/status"),
        ('PATH = "/health"\nRequest("GET", f"{PATH}?x={x}")', "GET /health"),
        ('Request("GET" if x else "POST", target_of("mv", key))', "POST /v1/mv/{}"),
        ('def ask(path):\n Request("GET", path)\nask("/livez")\nask("/v1/batch")', "GET /v1/batch"),
        ('Request("GET", computed())', "GET {}"),
    ],
)
def test_a_wrong_or_unknown_request_is_caught(source, wrong):
    requests = find_requests({"": Module(source)})
    assert [each.partition(": ")[2] for each in wrong_requests(requests)] == [wrong]


def test_every_path_of_the_web_ui_has_a_route():
    wrong = []
    for file, text in sources("kvgossip/api/ui/*.js").items():
        for path, rest in re.findall(r"(/v1/[\w/{}-]+)(?=(.*))", re.sub(r"\$\{[^{}]*\}", UNKNOWN, text)):
            method = re.search(r'method: "(\w+)"', rest)
            if not has_route(method and method[1], path):
                wrong.append((file, path))
    assert not wrong


def test_every_path_in_the_docs_has_a_route():
    mention = re.compile(rf"(?:({'|'.join(METHODS)}) )?(/v1/[\w/{{}}-]+)")
    wrong = [
        (file, method, path)
        for file, text in sources("README.md", "docs/**/*.md").items()
        for method, path in mention.findall(re.sub(r"\{[\w,]+\}", UNKNOWN, text))
        if path != "/v1/peer"  # on the peer port
        and not has_route(method or None, re.sub("[A-Z]+", UNKNOWN, path))
    ]
    assert not wrong
