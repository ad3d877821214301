"""The manifests in docker/k8s are valid, self-consistent and consistent with the node's code."""

import copy
import re
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple, cast

import kubernetes_validate
import pytest
import yaml
from trustme import CA

from kvgossip import __version__
from kvgossip.api.routes.route import PUBLIC
from kvgossip.api.routes.table import BY_EXACT_PATH
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.settings import Settings
from kvgossip.terminal.exit_code import CommandError
from tests.deploy.documents import DOCKER, Yaml, at, items, load, mapping, settings_of
from tests.deploy.kustomization import build
from tests.deploy.manifests import DIRECTORIES, K8S, environment, resources, statefulset
from tests.docs.markdown import read, section
from tests.suites import cases

VERSIONS = ("1.30", "1.37")
"""The oldest Kubernetes version that supports the preStop sleep action, and a recent one."""
STOP_S_MAX = 10
"""How long an orderly stop may take."""
DNS_CACHE_S = 30
SETTLE_S = 10
"""How long a restarted pod must have been Ready when the next one stops."""
SERVICES = ("kvgossip", "kvgossip-redis", "kvgossip-peers")


def pod_spec() -> Yaml:
    return at(statefulset(), "spec", "template", "spec")


def container() -> dict[str, Yaml]:
    (found,) = items(at(pod_spec(), "containers"))
    return found


def service(name: str) -> Yaml:
    (found,) = (r["spec"] for r in resources("Service") if at(r, "metadata", "name") == name)
    return found


# -- the published schemas


@pytest.mark.slow
@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("directory", DIRECTORIES, ids=lambda directory: directory.name)
def test_every_resource_follows_the_published_schema(directory: Path, version: str) -> None:
    built = build(directory)
    assert built
    for resource in built:
        assert kubernetes_validate.validate(resource, version, strict=True) == version


class Mistake(NamedTuple):
    name: str
    make: Callable[[dict[str, Yaml]], object]


MISTAKES = (
    Mistake("an unknown field", lambda d: mapping(d["spec"]).update(replica=3)),
    Mistake("a misspelt probe", lambda d: _container(d).update(livnessProbe={})),
    Mistake("a number as text", lambda d: mapping(_container(d)["livenessProbe"]).update(periodSeconds="5")),
    Mistake("a field that is needed", lambda d: mapping(d["spec"]).pop("selector")),
    Mistake("a field one level too high", lambda d: mapping(d["spec"]).update(containers=[])),
    Mistake("a list for a mapping", lambda d: mapping(d["spec"]).update(template=[])),
    Mistake("a mistake in a claim", lambda d: _claim(d).update(accessMode=["ReadWriteOnce"])),
    Mistake(
        "a mistake in a security context",
        lambda d: mapping(_container(d)["securityContext"]).update(readOnlyRootFs=True),
    ),
)


def _container(document: dict[str, Yaml]) -> dict[str, Yaml]:
    return mapping(at(document, "spec", "template", "spec", "containers", 0))


def _claim(document: dict[str, Yaml]) -> dict[str, Yaml]:
    return mapping(at(document, "spec", "volumeClaimTemplates", 0, "spec"))


@pytest.mark.slow
@cases("mistake", MISTAKES, ids=lambda mistake: mistake.name, quick=3)
def test_schemas_reject_a_mistake(mistake: Mistake) -> None:
    document = copy.deepcopy(statefulset())
    mistake.make(document)
    with pytest.raises(kubernetes_validate.ValidationError):
        kubernetes_validate.validate(document, VERSIONS[-1], strict=True)


def test_values_that_the_schemas_leave_open_are_those_that_exist() -> None:
    spec = statefulset()["spec"]
    assert at(spec, "podManagementPolicy") == "Parallel"
    assert at(spec, "updateStrategy", "type") == "RollingUpdate"
    assert at(spec, "volumeClaimTemplates", 0, "spec", "accessModes") == ["ReadWriteOnce"]
    for constraint in items(at(pod_spec(), "topologySpreadConstraints")):
        assert constraint["whenUnsatisfiable"] in ("DoNotSchedule", "ScheduleAnyway")
    (budget,) = resources("PodDisruptionBudget")
    assert at(budget, "spec", "unhealthyPodEvictionPolicy") == "AlwaysAllow"


# -- kustomize


@pytest.mark.parametrize("directory", DIRECTORIES, ids=lambda directory: directory.name)
def test_every_manifest_is_part_of_its_kustomization(directory: Path) -> None:
    named = cast(list[str], at(load(directory / "kustomization.yaml"), "resources"))
    listed = {name for name in named if name.endswith(".yaml")}
    assert listed == {file.name for file in directory.glob("*.yaml")} - {"kustomization.yaml"}


def test_the_overlay_changes_what_it_says() -> None:
    overlay = statefulset(1)
    assert at(overlay, "spec", "replicas") == 5
    assert at(overlay, "spec", "template", "spec", "containers", 0, "image") == (
        f"registry.example/kvgossip:{__version__}"
    )
    assert (
        at(overlay, "spec", "volumeClaimTemplates", 0, "spec", "resources", "requests", "storage") == "50Gi"
    )
    (namespace,) = resources("Namespace", 1)
    for resource in build(DIRECTORIES[1]):
        if resource["kind"] != "Namespace":
            assert at(resource, "metadata", "namespace") == at(namespace, "metadata", "name")


# -- agreement with the node


@pytest.mark.parametrize("directory_index", range(len(DIRECTORIES)))
def test_the_environment_is_one_that_a_node_starts_with(directory_index: int) -> None:
    given = environment(directory_index)
    assert {name for name in given if not name.startswith("KVGOSSIP_")} == {"POD_NAMESPACE"}
    settings = settings_of(given)
    assert settings.node == "kvgossip-2"
    assert settings.peer_address() == "kvgossip-2.kvgossip-peers:7701"
    assert settings.api_address() == "kvgossip-2.kvgossip-peers.kvgossip.svc:7700"
    assert not settings.allow_faults


def test_misspelled_variable_would_be_noticed() -> None:
    with pytest.raises(CommandError, match="KVGOSSIP_SEEDS"):
        settings_of(environment() | {"KVGOSSIP_SEED": "a:1"})


def test_ports_are_the_defaults_of_a_node_and_have_the_same_names_everywhere() -> None:
    default, given = Settings(), settings_of(environment())
    ports = {str(port["name"]): port["containerPort"] for port in items(container()["ports"])}
    assert ports == {
        "http": Endpoint.parse(default.listen).port,
        "redis": 6379,
        "peers": Endpoint.parse(default.peer_place).port,
    }
    assert Endpoint.parse(given.listen).port == ports["http"]
    assert Endpoint.parse(str(given.redis_listen)).port == ports["redis"]
    assert Endpoint.parse(given.peer_place).port == ports["peers"]
    for name in SERVICES:
        for port in items(at(service(name), "ports")):
            assert port["name"] == port["targetPort"]
            assert port["port"] == ports[str(port["name"])]
    (policy,) = resources("NetworkPolicy")
    ingress = items(at(policy, "spec", "ingress"))
    rules = {port["port"]: "from" in rule for rule in ingress for port in items(rule["ports"])}
    assert rules == {"http": False, "redis": False, "peers": True}, "only peers are restricted"


def test_a_redis_client_stays_with_one_ready_pod_and_http_clients_are_spread() -> None:
    assert at(service("kvgossip-redis"), "sessionAffinity") == "ClientIP"
    assert "publishNotReadyAddresses" not in mapping(service("kvgossip-redis"))
    assert "sessionAffinity" not in mapping(service("kvgossip"))


def test_probes_use_existing_unauthenticated_endpoints() -> None:
    paths = {}
    for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
        path = str(at(container(), probe, "httpGet", "path"))
        assert at(container(), probe, "httpGet", "port") == "http"
        assert at(container(), probe, "httpGet", "scheme") == "HTTPS"
        assert BY_EXACT_PATH[path].routes["GET"].permissions is PUBLIC, "no probe has an account"
        paths[probe] = path
    assert paths["livenessProbe"] == "/livez"
    assert paths["readinessProbe"] == "/readyz"
    assert paths["startupProbe"] == "/livez", (
        "a node on a full disk is not ready, and must not be killed for it"
    )


def test_termination_grace_period_allows_a_graceful_shutdown() -> None:
    pause_s = at(container(), "lifecycle", "preStop", "sleep", "seconds")
    grace_s = at(pod_spec(), "terminationGracePeriodSeconds")
    assert isinstance(pause_s, int)
    assert isinstance(grace_s, int)
    assert grace_s >= pause_s + STOP_S_MAX


def test_a_rolling_update_pauses_between_pods_even_where_min_ready_seconds_is_ignored() -> None:
    pause_s = at(container(), "lifecycle", "preStop", "sleep", "seconds")
    ready_s = at(statefulset(), "spec", "minReadySeconds")
    assert isinstance(pause_s, int)
    assert isinstance(ready_s, int)
    assert pause_s >= SETTLE_S, "before 1.34, Kubernetes ignores minReadySeconds with Parallel"
    assert ready_s >= DNS_CACHE_S, "Sentinel clients must be able to resolve the next master"


def test_the_documented_sentinels_are_the_pods_at_their_advertised_names() -> None:
    settings = settings_of(environment())
    host, port = Endpoint.parse(settings.api_address()).host, Endpoint.parse(str(settings.redis_listen)).port
    documented = re.findall(
        r"`(kvgossip-\d\.[^`]+)`", section(read("docs/operations/containers.md"), "Connecting clients")
    )
    assert documented == [f"{host}:{port}".replace("kvgossip-2", f"kvgossip-{index}") for index in range(3)]
    assert at(statefulset(), "spec", "replicas") == len(documented)
    assert settings.redis_master == "shared"


def test_nodes_find_each_other_by_one_name_before_they_are_ready() -> None:
    settings = settings_of(environment())
    (seed,) = settings.seeds
    headless = at(statefulset(), "spec", "serviceName")
    assert Endpoint.parse(seed).host == headless
    assert at(service(str(headless)), "clusterIP") == "None"
    assert at(service(str(headless)), "publishNotReadyAddresses") is True
    assert settings.peer_address().split(":")[0] == f"kvgossip-2.{headless}", (
        "what the pod's name resolves to"
    )
    assert "publishNotReadyAddresses" not in mapping(service("kvgossip")), "clients go to ready nodes only"


@pytest.mark.parametrize("directory_index", range(len(DIRECTORIES)))
def test_an_empty_pod_waits_for_its_seeds_for_longer_than_dns_is_cached(directory_index: int) -> None:
    wait_s = settings_of(environment(directory_index)).wait_for_seeds
    assert wait_s
    assert wait_s > 2 * DNS_CACHE_S, "the cluster's cache, and one on the machine"


def test_data_and_secrets_are_mounted_where_the_settings_look() -> None:
    settings = settings_of(environment())
    mounts = {str(mount["name"]): mount for mount in items(container()["volumeMounts"])}
    assert settings.data_dir is not None
    assert str(settings.data_dir.parent) == mounts["data"]["mountPath"]
    claims = [
        at(claim, "metadata", "name") for claim in items(at(statefulset(), "spec", "volumeClaimTemplates"))
    ]
    assert claims == ["data"]
    (volume,) = items(at(pod_spec(), "volumes"))
    assert at(volume, "projected", "defaultMode") == 0o440
    mounted = {
        f"{mounts[str(volume['name'])]['mountPath']}/{item['path']}"
        for source in items(at(volume, "projected", "sources"))
        for item in items(at(source, "secret", "items"))
    }
    named = (settings.secret_file, settings.tls_cert, settings.tls_key, settings.tls_ca, settings.accounts)
    assert mounted == {*map(str, named), environment()["KVGOSSIP_TOKEN_FILE"]}


def test_the_documentation_makes_the_secrets_that_the_pods_need() -> None:
    documented = {
        name: set(re.findall(r"--from-file=([^=\s]+)", rest))
        for name, rest in re.findall(
            r"create secret generic (\S+)((?:[^\\\n]|\\\n)*)", read("docs/operations/containers.md")
        )
    }
    (volume,) = items(at(pod_spec(), "volumes"))
    needed = {
        str(at(source, "secret", "name")): {str(item["key"]) for item in items(at(source, "secret", "items"))}
        for source in items(at(volume, "projected", "sources"))
    }
    assert documented == needed


def test_cert_manager_makes_the_same_secret_for_the_names_of_the_services() -> None:
    documents = [
        mapping(document) for document in yaml.safe_load_all((K8S / "cert-manager.yaml").read_text())
    ]
    names = {(str(manifest["kind"]), str(at(manifest, "metadata", "name"))) for manifest in documents}
    specs = {
        str(at(manifest, "metadata", "name")): manifest["spec"]
        for manifest in documents
        if manifest["kind"] == "Certificate"
    }
    assert {("Issuer", str(at(spec, "issuerRef", "name"))) for spec in specs.values()} <= names
    assert at(specs["kvgossip"], "secretName") == "kvgossip-tls"
    certified = {str(name) for name in cast(list[str], at(specs["kvgossip"], "dnsNames"))}
    (namespace,) = resources("Namespace", 1)
    namespace_name = at(namespace, "metadata", "name")
    *clients, peers = SERVICES
    domains = ("svc", "svc.cluster.local")
    assert certified == {
        *clients,
        *(f"{name}.{namespace_name}" for name in clients),
        *(f"{name}.{namespace_name}.{domain}" for name in clients for domain in domains),
        *(f"*.{peers}.{namespace_name}.{domain}" for domain in domains),
    }
    for name in certified:
        assert name in read("docs/operations/containers.md") or "." not in name


@pytest.mark.slow
@pytest.mark.parametrize("source", ["cert-manager.yaml", "containers.md"])
def test_a_client_accepts_the_certificate_at_the_address_that_members_shows(source: str) -> None:
    if source == "containers.md":
        (given,) = re.findall(r"kvgossip certs tls '([^']+)'", read("docs/operations/containers.md"))
        names = given.replace("=", ",").split(",")
    else:
        documents = yaml.safe_load_all((K8S / source).read_text())
        (names,) = (manifest["spec"]["dnsNames"] for manifest in documents if "dnsNames" in manifest["spec"])
    advertised = Endpoint.parse(settings_of(environment()).api_address()).host
    assert accepts(advertised, names)
    assert accepts("kvgossip-redis.kvgossip.svc", names)
    assert not accepts("kvgossip-2.kvgossip-peers", [*names, "*.kvgossip-peers"]), (
        "OpenSSL wants a longer name"
    )


def accepts(host: str, names: list[str]) -> bool:
    """Return True if a client connecting to ``host`` accepts a certificate for ``names``."""
    authority = CA()
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.create_default_context()
    authority.issue_cert(*names).configure_cert(server)
    authority.configure_trust(client)
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    accepted = server.wrap_bio(to_server, to_client, server_side=True)
    dialed = client.wrap_bio(to_client, to_server, server_hostname=host)
    for side in (dialed, accepted, dialed):
        try:
            side.do_handshake()
        except ssl.SSLWantReadError:
            continue
        except ssl.SSLCertVerificationError:
            return False
    return True


# -- agreement with itself


def test_every_selector_finds_the_pods() -> None:
    labels = mapping(at(statefulset(), "spec", "template", "metadata", "labels"))
    selectors = [at(statefulset(), "spec", "selector", "matchLabels")]
    selectors += [at(service(name), "selector") for name in SERVICES]
    selectors += [at(r, "spec", "selector", "matchLabels") for r in resources("PodDisruptionBudget")]
    selectors += [at(r, "spec", "podSelector", "matchLabels") for r in resources("NetworkPolicy")]
    selectors += [
        at(constraint, "labelSelector", "matchLabels")
        for constraint in items(at(pod_spec(), "topologySpreadConstraints"))
    ]
    assert len(selectors) == 8
    for selector in selectors:
        assert mapping(selector)
        assert mapping(selector).items() <= labels.items()


def test_the_disruption_budget_leaves_a_majority() -> None:
    (budget,) = resources("PodDisruptionBudget")
    unavailable = at(budget, "spec", "maxUnavailable")
    assert unavailable == 1
    for directory_index in range(len(DIRECTORIES)):
        replicas = at(statefulset(directory_index), "spec", "replicas")
        assert isinstance(replicas, int)
        assert replicas - 1 > replicas / 2


def test_pod_meets_the_restricted_security_profile() -> None:
    pod, container_context = at(pod_spec(), "securityContext"), container()["securityContext"]
    assert at(pod, "runAsNonRoot") is True
    assert at(pod, "seccompProfile", "type") == "RuntimeDefault"
    assert at(container_context, "allowPrivilegeEscalation") is False
    assert at(container_context, "readOnlyRootFilesystem") is True
    assert at(container_context, "capabilities") == {"drop": ["ALL"]}
    assert at(pod_spec(), "automountServiceAccountToken") is False
    (namespace,) = resources("Namespace", 1)
    assert at(namespace, "metadata", "labels", "pod-security.kubernetes.io/enforce") == "restricted"


def test_user_entry_point_and_version_match_the_image() -> None:
    lines = (DOCKER / "Dockerfile").read_text().splitlines()
    user = at(pod_spec(), "securityContext", "runAsUser")
    assert f"USER {user}:{at(pod_spec(), 'securityContext', 'runAsGroup')}" in lines
    assert 'ENTRYPOINT ["kvgossip"]' in lines
    assert container()["args"] == ["serve"]
    assert container()["image"] == f"kvgossip:{__version__}"
