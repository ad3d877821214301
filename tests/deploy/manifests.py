"""The resources that the manifests in docker/k8s produce."""

from tests.deploy.documents import DOCKER, Yaml, at, items
from tests.deploy.kustomization import build

K8S = DOCKER / "k8s"
DIRECTORIES = (K8S / "base", K8S / "overlays" / "example")


def resources(kind: str, directory_index: int = 0) -> list[dict[str, Yaml]]:
    return [resource for resource in build(DIRECTORIES[directory_index]) if resource["kind"] == kind]


def statefulset(directory_index: int = 0) -> dict[str, Yaml]:
    (found,) = resources("StatefulSet", directory_index)
    return found


def environment(directory_index: int = 0) -> dict[str, str]:
    """Return the environment of the pod ``kvgossip-2`` in the namespace ``kvgossip``."""
    fields = {"metadata.name": "kvgossip-2", "metadata.namespace": "kvgossip"}
    spec = at(statefulset(directory_index), "spec", "template", "spec", "containers", 0, "env")
    found: dict[str, str] = {}
    for variable in items(spec):
        if "valueFrom" in variable:
            text = fields[str(at(variable, "valueFrom", "fieldRef", "fieldPath"))]
        else:
            text = str(variable["value"])
            for name, value in found.items():
                text = text.replace(f"$({name})", value)
        assert "$(" not in text, "a variable is replaced only if it stands above"
        found[str(variable["name"])] = text
    return found
