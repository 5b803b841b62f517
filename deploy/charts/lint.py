"""Checks the rendered manifests of the chart, for .ci/chart.

    lint.py crd-schemas DIR CRD...     writes the JSON schemas of custom resources to DIR
    lint.py copy-schemas DIR DIR       copies the schemas of Kubernetes, with relative references between the files
    lint.py check CHARTS DIR [--server-help FILE]   checks the renderings in DIR

`check` prints each problem on a line, and exits with 1 if it finds any.
"""

import argparse
import json
import pathlib
import re
import sys

import yaml

# Settings of the server that the chart sets itself. Users cannot set them in `config`.
CHART_SETTINGS = {
    "config-file", "data-dir", "bootstrap", "node-name", "bind-addr", "rpc-port", "advertise-addr", "gossip-advertise-addr",
    "start-join-addrs", "gossip-key-file", "rack", "server-tls-cert-file", "server-tls-key-file", "server-tls-ca-file",
    "peer-tls-cert-file", "peer-tls-key-file", "peer-tls-ca-file", "tls-crl-file", "acl-policy-file", "acl-model-file",
    "insecure-serve-beyond-loopback", "ops-addr", "ops-console",
}
# Variables of the client commands. The server ignores them.
CLIENT_VARIABLES = {"VARVE_SERVER", "VARVE_TLS_CA_FILE", "VARVE_TLS_CERT_FILE", "VARVE_TLS_KEY_FILE"}

problems = []


def problem(text):
    problems.append(text)


def strict(schema):
    """Returns the schema with unknown fields rejected. The API server would drop them silently."""
    if isinstance(schema, dict):
        if "properties" in schema and not schema.get("x-kubernetes-preserve-unknown-fields"):
            schema.setdefault("additionalProperties", False)
        if schema.get("x-kubernetes-int-or-string"):
            return {"anyOf": [{"type": "integer"}, {"type": "string"}]}
        return {key: strict(value) for key, value in schema.items() if key != "format"}
    return [strict(item) for item in schema] if isinstance(schema, list) else schema


def write_crd_schemas(directory, definitions):
    directory.mkdir(parents=True, exist_ok=True)
    for definition in definitions:
        spec = yaml.safe_load(pathlib.Path(definition).read_text())["spec"]
        for version in spec["versions"]:
            schema = strict(version["schema"]["openAPIV3Schema"])
            schema["properties"]["metadata"] = {"type": "object"}
            name = f"{spec['names']['kind'].lower()}-{spec['group']}-{version['name']}.json"
            (directory / name).write_text(json.dumps(schema))


def copy_schemas(source, target):
    """Copies the schemas of Kubernetes. Their references are paths on a web site, and become relative file names."""
    target.mkdir(parents=True)
    for file in source.glob("*.json"):
        schema = json.loads(file.read_text().replace('"/api/_definitions.json', '"_definitions.json'))
        schema.pop("$id", None)
        (target / file.name).write_text(json.dumps(schema))


def settings_in(help_file):
    return set(re.findall(r"^ +--([a-z-]+)", help_file.read_text(), re.MULTILINE)) - {"help"}


def pod_spec(manifest):
    if manifest["kind"] == "Pod":
        return manifest["spec"]
    if manifest["kind"] == "CronJob":
        return manifest["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    return manifest.get("spec", {}).get("template", {}).get("spec") if manifest["kind"] in ("StatefulSet", "Job") else None


def check_pod(where, pod):
    """Checks the Pod Security Standard `restricted`, resource limits and mounts."""
    security = pod.get("securityContext", {})
    if security.get("runAsNonRoot") is not True or security.get("seccompProfile", {}).get("type") != "RuntimeDefault":
        problem(f"{where}: the pod does not meet the Pod Security Standard `restricted`")
    if pod.get("enableServiceLinks") is not False:
        problem(f"{where}: enableServiceLinks must be false, because the server reads variables with the prefix VARVE_ as settings")
    volumes = {volume["name"] for volume in pod.get("volumes", [])}
    for container in pod.get("initContainers", []) + pod.get("containers", []):
        name = f"{where}, container {container['name']}"
        if container["image"].startswith("example.com/"):
            continue
        own = container.get("securityContext", {})
        if own.get("allowPrivilegeEscalation") is not False or own.get("capabilities", {}).get("drop") != ["ALL"]:
            problem(f"{name}: does not meet the Pod Security Standard `restricted`")
        if own.get("readOnlyRootFilesystem") is not True:
            problem(f"{name}: the root file system is writable")
        if "memory" not in container.get("resources", {}).get("limits", {}):
            problem(f"{name}: no memory limit")
        if "command" in container:
            problem(f"{name}: overrides the entry point of the image, which contains only one program")
        for mount in container.get("volumeMounts", []):
            if mount["name"] not in volumes | {"data"}:
                problem(f"{name}: mounts the unknown volume {mount['name']}")
            if "subPath" in mount or "subPathExpr" in mount:
                problem(f"{name}: {mount['mountPath']} uses subPath, so Kubernetes would never update its files")


def check_server(where, manifest, known, config):
    """Checks the variables and settings of the server. `known` are the settings of the program, or empty."""
    container = manifest["spec"]["template"]["spec"]["containers"][0]
    defined = set()
    for variable in container["env"]:
        for other in re.findall(r"\$\(([A-Z_]+)\)", variable.get("value", "")):
            if other not in defined:
                problem(f"{where}: {variable['name']} uses {other}, which is not defined before it")
        defined.add(variable["name"])
        if variable["name"].startswith("VARVE_") and variable["name"] not in CLIENT_VARIABLES:
            setting = variable["name"].removeprefix("VARVE_").lower().replace("_", "-")
            if setting not in CHART_SETTINGS:
                problem(f"{where}: {variable['name']} is missing in CHART_SETTINGS")
            if known and setting not in known:
                problem(f"{where}: {variable['name']} is not a setting of the server")
    for name, text in config["data"].items():
        for setting in yaml.safe_load(text):
            if known and setting not in known:
                problem(f"{where}: {name} contains {setting}, which is not a setting of the server")
    mounts = sorted(mount["mountPath"] for mount in container["volumeMounts"])
    for variable in container["env"]:
        path = variable.get("value", "")
        if path.startswith("/") and not any(path.startswith(mount + "/") for mount in mounts):
            problem(f"{where}: {variable['name']} is {path}, but no volume is mounted there")


def check(charts, rendered, known):
    """Checks the renderings, and that the schema of the values has all settings of the server."""
    schema = json.loads((charts / "varve/values.schema.json").read_text())
    in_schema = set(schema["properties"]["config"]["properties"])
    if known:
        for setting in sorted(known - in_schema - CHART_SETTINGS - {"check", "quiet", "verbose", "stop-with-stdin"}):
            problem(f"values.schema.json: `config` lacks the setting {setting}")
        for setting in sorted((in_schema | CHART_SETTINGS) - known):
            problem(f"values.schema.json: {setting} is not a setting of the server")
    for file in sorted(rendered.glob("*.yaml")):
        manifests = [manifest for manifest in yaml.safe_load_all(file.read_text()) if manifest]
        by_name = {}
        for manifest in manifests:
            key = (manifest["kind"], manifest["metadata"]["name"])
            if key in by_name:
                problem(f"{file.name}: {key} exists twice")
            by_name[key] = manifest
            if len(manifest["metadata"]["name"]) > 63:
                problem(f"{file.name}: the name of {key} is longer than 63 characters")
            pod = pod_spec(manifest)
            if pod:
                check_pod(f"{file.name}, {key[0]} {key[1]}", pod)
            if manifest["kind"] == "StatefulSet":
                check_server(file.name, manifest, known, by_name["ConfigMap", key[1]])


def main():
    parser = argparse.ArgumentParser()
    commands = parser.add_subparsers(dest="command", required=True)
    command = commands.add_parser("crd-schemas")
    command.add_argument("directory", type=pathlib.Path)
    command.add_argument("definitions", nargs="+")
    command = commands.add_parser("copy-schemas")
    command.add_argument("source", type=pathlib.Path)
    command.add_argument("target", type=pathlib.Path)
    command = commands.add_parser("check")
    command.add_argument("charts", type=pathlib.Path)
    command.add_argument("rendered", type=pathlib.Path)
    command.add_argument("--server-help", type=pathlib.Path)
    args = parser.parse_args()
    if args.command == "crd-schemas":
        write_crd_schemas(args.directory, args.definitions)
        return
    if args.command == "copy-schemas":
        copy_schemas(args.source, args.target)
        return
    known = settings_in(args.server_help) if args.server_help else set()
    check(args.charts, args.rendered, known)
    for text in problems:
        print(f"chart: {text}", file=sys.stderr)
    sys.exit(1 if problems else 0)


main()
