"""Checks rendered manifests, read from standard input, without a cluster. The argument names their environment.

They must match the schemas of the oldest supported Kubernetes version and of the newest that kubernetes-validate
knows. Workloads must have the labels that the platform's admission policy requires. Node addresses in a container's
environment must refer to services, also after kustomize has renamed them. Each environment must have the CPU, memory
and storage that the operators' page documents.
"""

import pathlib
import re
import sys

import kubernetes_validate
import yaml

OLDEST = "1.27"
NEWEST = kubernetes_validate.latest_version()
PAGE = pathlib.Path(__file__).parent.parent / "docs/operations/deployment.md"
ENVIRONMENTS = {"base", "dev", "staging", "production"}
# The storage class that the operations guide requires.
STORAGE_CLASSES = {"production": "ledger-storage"}
# The registry that the platform requires for these environments.
REGISTRY = "ghcr.io/inferadb/"
PLATFORM_ENVIRONMENTS = {"production", "staging"}
WORKLOADS = {"CronJob", "DaemonSet", "Deployment", "Job", "StatefulSet"}
LABELS = {f"app.kubernetes.io/{name}" for name in ("name", "instance", "version", "component", "part-of", "managed-by")}


def ports(manifests):
    """All services as HOST:PORT."""
    services = [manifest for manifest in manifests if manifest["kind"] == "Service"]
    return {f"{each['metadata']['name']}:{port['port']}" for each in services for port in each["spec"]["ports"]}


def unknown_addresses(container, known):
    """The node addresses in a container's environment that match no service. Kubernetes expands $(NAME) there."""
    environment = {}
    for variable in container.get("env", []):
        value = variable.get("value", "")
        environment[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda name: environment.get(name[1], name[0]), value)
    given = environment.get("LEDGER_ENDPOINTS", "")
    return [address for address in given.split(",") if address and address not in known]


def promised(environment):
    """The documented CPU, memory and storage of a node in this environment; None if the page has no such row."""
    for line in PAGE.read_text(encoding="utf-8").splitlines():
        names, *sizes = [cell.strip() for cell in line.strip("|").split("|")]
        if len(sizes) == 3 and f"`{environment}`" in names.split(", "):
            return sizes
    return None


def wrong_sizes(manifests, environment):
    """The resources of the environment's nodes, if they differ from the documented ones."""
    nodes = next(each["spec"] for each in manifests if each["kind"] == "StatefulSet")
    resources = nodes["template"]["spec"]["containers"][0]["resources"]
    claim = nodes["volumeClaimTemplates"][0]["spec"]
    processors, memory = (f"{resources['requests'][what]}, {resources['limits'][what]}" for what in ("cpu", "memory"))
    found = [processors, memory, claim["resources"]["requests"]["storage"]]
    if found != promised(environment):
        yield f"nodes have {found}, and the page says {promised(environment)}"
    if claim.get("storageClassName") != STORAGE_CLASSES.get(environment):
        yield f"the storage class is {claim.get('storageClassName')}"


def foreign_images(manifests, environment):
    """Images that the platform would not admit."""
    workloads = [each["spec"] for each in manifests if each["kind"] in WORKLOADS]
    pods = [spec.get("jobTemplate", {"spec": spec})["spec"]["template"]["spec"] for spec in workloads]
    images = {container["image"] for pod in pods for container in pod["containers"]}
    if environment in PLATFORM_ENVIRONMENTS:
        yield from (f"the image {image} is not from {REGISTRY}" for image in images if not image.startswith(REGISTRY))


def problems(manifest, known):
    for version in (OLDEST, NEWEST):
        try:
            kubernetes_validate.validate(manifest, version, strict=True)
        except kubernetes_validate.ValidationError as error:
            yield f"{version}: {'.'.join(map(str, error.path))}: {error.message}"
        except kubernetes_validate.SchemaNotFoundError as error:
            yield error.message
    if manifest["kind"] in WORKLOADS:
        job = manifest["spec"].get("jobTemplate", manifest)
        pod = job["spec"]["template"]
        for what, metadata in [("it", manifest["metadata"]), ("its pod", pod["metadata"])]:
            labels = metadata.get("labels", {})
            if missing := LABELS - {label for label, value in labels.items() if value}:
                yield f"{what} lacks the labels {', '.join(sorted(missing))}"
        tags = {container["image"].rpartition(":")[2] for container in pod["spec"]["containers"]}
        if tags != {pod["metadata"]["labels"].get("app.kubernetes.io/version")}:
            yield f"the label of the version is not that of the image, {', '.join(tags)}"
        for container in pod["spec"]["containers"]:
            for address in unknown_addresses(container, known):
                yield f"{address} is no service"


def main():
    manifests = [manifest for manifest in yaml.safe_load_all(sys.stdin) if manifest]
    known = ports(manifests)
    found = [
        f"{each['kind']} {each['metadata']['name']}: {reason}"
        for each in manifests
        for reason in problems(each, known)
    ]
    environment = sys.argv[1]
    if environment in ENVIRONMENTS:
        reasons = [*wrong_sizes(manifests, environment), *foreign_images(manifests, environment)]
        found += [f"{environment}: {reason}" for reason in reasons]
    if found or not manifests:
        sys.exit("\n".join(found) or "there are no manifests")
    print(f"{len(manifests)} manifests fit Kubernetes {OLDEST} and {NEWEST}")


if __name__ == "__main__":
    main()
