"""A Kubernetes of one machine. The kubelet and the pods run in the guest, and the rest runs outside, where it is faster.

The caller must be in network and process namespaces of its own. Their end is what stops the programs.
"""

import json
import os
import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from commands import TIMEOUT, run

HERE = Path(__file__).resolve().parent
# kubelet.sh has the same addresses, and makes the volumes' directories.
CONTROL_PLANE = "10.40.0.1"
GUEST = "10.40.0.2"
PODS = "10.41.0.0/24"
SERVICES = "10.96.0.0/24"
VOLUMES = 40

# In seconds, between two requests for the same thing.
PAUSE = 3
QUERY_RETRIES = 10

# With the usual cache, a pod's name leads to its previous address for up to 30 s.
COREFILE = f""".:53 {{
    bind {CONTROL_PLANE}
    kubernetes cluster.local in-addr.arpa {{
        kubeconfig kubeconfig test
        ttl 30
    }}
    cache 30
}}
"""

Manifest = dict[str, Any]

# Python warns when the handle of a running process is dropped.
servers: list[subprocess.Popen[bytes]] = []


def attempt(*command: str | Path, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, input=stdin, capture_output=True, text=True, check=False, timeout=TIMEOUT)


def poll(what: str, is_done: Callable[[], object]) -> None:
    """Like `until`, but with pauses that keep kubectl from taking the guest's processor."""
    deadline = time.monotonic() + TIMEOUT
    while not is_done():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(PAUSE)


def query(*command: str) -> str:
    """Repeats a command that changes nothing until it succeeds. On a busy machine, requests to the API server time out."""
    for _ in range(QUERY_RETRIES):
        if (done := attempt(*command)).returncode == 0:
            return done.stdout
        time.sleep(PAUSE)
    return run(*command)


def serve(directory: Path, program: str | Path, options: str = "") -> subprocess.Popen[bytes]:
    with (directory / f"{Path(program).stem}.log").open("w") as log:
        server = subprocess.Popen([program, *options.split()], stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=directory)
    servers.append(server)
    return server


def make_network() -> None:
    assert not run("ip", "route", "show", "table", "all"), "these tests need a new network namespace"
    for line in [
        "link set lo up",
        "tuntap add guest mode tap",
        f"address add {CONTROL_PLANE}/24 dev guest",
        "link set guest up",
        f"route add {PODS} via {GUEST}",
        # A packet needs a route before kube-proxy's rules can redirect it.
        f"route add {SERVICES} dev guest",
    ]:
        run("ip", *line.split())


def start_api_server(directory: Path) -> None:
    (directory / "tokens").write_text("token,tester,tester,system:masters\n")
    run("openssl", "genrsa", "-out", directory / "accounts.key", "2048")
    serve(directory, "etcd")
    options = f"""--etcd-servers=http://127.0.0.1:2379 --cert-dir=. --token-auth-file=tokens --advertise-address={CONTROL_PLANE}
        --service-cluster-ip-range={SERVICES} --kubelet-preferred-address-types=InternalIP --service-account-issuer=https://localhost
        --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key"""
    serve(directory, "kube-apiserver", options)

    poll("the API server's certificate", (directory / "apiserver.key").exists)
    authority = f"--certificate-authority={directory / 'apiserver.crt'}"
    run("kubectl", "config", "set-cluster", "test", f"--server=https://{CONTROL_PLANE}:6443", authority, "--embed-certs")
    run("kubectl", "config", "set-credentials", "test", "--token=token")
    run("kubectl", "config", "set-context", "test", "--cluster=test", "--user=test")
    run("kubectl", "config", "use-context", "test")
    poll("the API server", lambda: attempt("kubectl", "get", "--raw=/readyz").stdout == "ok")


def start_controllers(directory: Path) -> None:
    options = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0"
    serve(directory, "kube-scheduler", options)
    # The guest's clock is slow while it is busy, so its heartbeats are late.
    serve(directory, "kube-controller-manager", f"{options} --node-monitor-grace-period=1h --flex-volume-plugin-dir=plugins")
    # Without the 0, kube-proxy would resize the connection table of the whole machine.
    options = "--kubeconfig=kubeconfig --proxy-mode=nftables --hostname-override=guest --conntrack-max-per-core=0 --oom-score-adj=0"
    serve(directory, "kube-proxy", options)
    (directory / "Corefile").write_text(COREFILE)
    serve(directory, "coredns")


def start_guest(directory: Path, images: Path) -> None:
    job = directory / "job"
    job.mkdir()
    shutil.copy(HERE / "kubelet.sh", job / "job")
    for file in [images, directory / "kubeconfig", shutil.which("kubelet")]:
        shutil.copy(file, job)
    guest = serve(directory, HERE / "guest.sh", "job guest")

    def is_ready() -> bool:
        assert guest.poll() is None, "the guest has stopped"
        return attempt("kubectl", "wait", "node/guest", "--for=condition=Ready", "--timeout=0").returncode == 0

    poll("the kubelet", is_ready)


def local_volume(number: int) -> Manifest:
    on_guest = {"key": "kubernetes.io/hostname", "operator": "In", "values": ["guest"]}
    spec = {
        "capacity": {"storage": "10Gi"},
        "accessModes": ["ReadWriteOnce"],
        "local": {"path": f"/srv/volumes/{number}"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_guest]}]}},
    }
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"local-{number}"}, "spec": spec}


def create_volumes(directory: Path) -> None:
    """No volume is used twice, so a new claim always gets an empty one."""
    (directory / "volumes.json").write_text("\n".join(json.dumps(local_volume(number)) for number in range(VOLUMES)))
    run("kubectl", "create", "--filename", directory / "volumes.json")


def start(directory: Path, images: Path) -> None:
    """Starts the cluster with its files and logs in `directory`, and points this process's kubectl and helm at it."""
    os.environ.update(KUBECONFIG=str(directory / "kubeconfig"), KUBECACHEDIR=str(directory / "cache"))
    make_network()
    start_api_server(directory)
    start_controllers(directory)
    create_volumes(directory)
    start_guest(directory, images)
