"""Does for a StatefulSet what a kubelet would: volumes, variables, init containers, probes and the preStop hook."""

import base64
import os
import re
import shutil
import socket
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from commands import until
from sandbox import Container, Site, Spec

Manifest = dict[str, Any]


def write(path: Path, content: bytes, mode: int, group: int) -> None:
    path.write_bytes(content)
    os.chown(path, 0, group)
    path.chmod(mode)


class StatefulSet:
    """The pods of the one StatefulSet among some manifests."""

    def __init__(self, site: Site, namespace: str, manifests: list[Manifest]) -> None:
        self.site, self.namespace = site, namespace
        self.objects = {(manifest["kind"], manifest["metadata"]["name"]): manifest for manifest in manifests}
        (self.manifest,) = (manifest for manifest in manifests if manifest["kind"] == "StatefulSet")
        self.pod = self.manifest["spec"]["template"]["spec"]
        (self.main,) = self.pod["containers"]
        self.containers: dict[int, Container] = {}
        self.zones: dict[int, str] = {}
        service = self.objects["Service", self.manifest["spec"]["serviceName"]]["spec"]
        assert service["publishNotReadyAddresses"], "the pods would not resolve before they are ready"
        assert self.manifest["spec"]["podManagementPolicy"] == "Parallel", "the pods would start one by one"

    def data(self, kind: str, name: str) -> dict[str, bytes]:
        manifest = self.objects[kind, name]
        decode = base64.b64decode if kind == "Secret" else str.encode
        plain = {key: value.encode() for key, value in manifest.get("stringData", {}).items()}
        return {key: decode(value) for key, value in manifest.get("data", {}).items()} | plain

    def name(self, ordinal: int) -> str:
        return f"{self.manifest['metadata']['name']}-{ordinal}"

    def volumes(self, ordinal: int) -> dict[str, tuple[Path, bool]]:
        """Makes a pod's volumes. Only its claims keep their content, and fsGroup opens that to the group."""
        group, volumes = self.pod["securityContext"]["fsGroup"], {}
        scratch = self.site.directory / self.name(ordinal)
        shutil.rmtree(scratch, ignore_errors=True)
        for claim in self.manifest["spec"]["volumeClaimTemplates"]:
            volumes[claim["metadata"]["name"]] = (self.claims(ordinal) / claim["metadata"]["name"], False)
        for volume in self.pod["volumes"]:
            volumes[volume["name"]] = (scratch / volume["name"], "emptyDir" not in volume)
        for directory, _ in volumes.values():
            directory.mkdir(parents=True, exist_ok=True)
            for path in [directory, *directory.rglob("*")]:
                os.chown(path, -1, group)
                path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))
        for volume in self.pod["volumes"]:
            for kind, source, reference in [("ConfigMap", "configMap", "name"), ("Secret", "secret", "secretName")]:
                for key, content in self.data(kind, volume[source][reference]).items() if source in volume else []:
                    write(scratch / volume["name"] / key, content, volume[source].get("defaultMode", 0o644), group)
        return volumes

    def claims(self, ordinal: int) -> Path:
        return self.site.directory / f"claims-{ordinal}"

    def environment(self, ordinal: int, container: Manifest) -> dict[str, str]:
        fields, variables = {"metadata.name": self.name(ordinal), "metadata.namespace": self.namespace}, {}
        fields["metadata.labels['topology.kubernetes.io/zone']"] = self.zones.get(ordinal, "")
        for (kind, name), service in self.objects.items() if self.pod.get("enableServiceLinks", True) else []:
            if kind == "Service" and service["spec"].get("clusterIP") != "None":
                prefix = name.upper().replace("-", "_")
                variables |= {f"{prefix}_SERVICE_HOST": "10.96.0.9", f"{prefix}_PORT": "tcp://10.96.0.9:5672"}
        for variable in container.get("env", []):
            source = variable.get("valueFrom", {})
            if "fieldRef" in source:
                value = fields[source["fieldRef"]["fieldPath"]]
            elif reference := source.get("secretKeyRef"):
                value = self.data("Secret", reference["name"])[reference["key"]].decode()
            else:
                value = re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], variable["value"])
            variables[variable["name"]] = value
        return variables

    def start(self, ordinal: int) -> None:
        volumes = self.volumes(ordinal)
        hostname = f"{self.name(ordinal)}.{self.manifest['spec']['serviceName']}.{self.namespace}"

        def launch(container: Manifest) -> Container:
            mounts = {}
            for mount in container["volumeMounts"]:
                source, read_only = volumes[mount["name"]]
                mounts[mount["mountPath"].rstrip("/")] = (source / mount.get("subPath", ""), read_only or mount.get("readOnly", False))
            user, variables = self.pod["securityContext"]["runAsUser"], self.environment(ordinal, container)
            return Container(self.site, Spec(hostname, variables, mounts, user, command=container.get("command")))

        for container in self.pod.get("initContainers", []):
            assert launch(container).wait() == 0, f"the init container of {hostname} failed"
        self.containers[ordinal] = launch(self.main)

    def probe(self, ordinal: int, name: str) -> bool:
        container, probe = self.containers[ordinal], self.main.get(f"{name}Probe")
        if probe is None:
            return True
        if "exec" in probe:
            return container.passes(*probe["exec"]["command"])
        assert container.process.poll() is None, f"{container.spec.hostname} has exited"
        action = probe.get("httpGet") or probe["tcpSocket"]
        port = next(port["containerPort"] for port in self.main["ports"] if port["name"] == action["port"])
        try:
            if "tcpSocket" in probe:
                socket.create_connection((container.address, port), 10).close()
                return True
            connection = HTTPConnection(container.address, port, timeout=10)
            connection.request("GET", action["path"], headers={"Connection": "close"})
            with connection.getresponse() as response:
                return response.status == 200
        except OSError:
            return False

    def await_ready(self, *ordinals: int) -> None:
        for ordinal in ordinals:
            for name in ["startup", "readiness", "liveness"]:
                until(f"the {name} probe of {self.name(ordinal)}", lambda ordinal=ordinal, name=name: self.probe(ordinal, name))

    def pre_stop(self) -> list[str]:
        return self.main["lifecycle"]["preStop"]["exec"]["command"]

    def delete(self, ordinal: int) -> None:
        self.containers[ordinal].exec(*self.pre_stop())
        self.containers.pop(ordinal).stop()

    def crash(self, ordinal: int) -> None:
        self.containers.pop(ordinal).kill()

    def lose_volume(self, ordinal: int) -> None:
        self.crash(ordinal)
        shutil.rmtree(self.claims(ordinal))
