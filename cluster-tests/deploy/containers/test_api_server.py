"""The chart against a real API server, which validates and stores its objects. Nothing runs them."""

import json
import shutil
import subprocess
import unittest

from commands import run, until
from sandbox import PACKAGING, Site, bridge

TOOLS = ["etcd", "helm", "kube-apiserver", "kubectl"]


def serve(site, *command):
    with (site.directory / f"{command[0]}.log").open("w") as log:
        process = site.enter_context(subprocess.Popen(command, stdout=log, stderr=log, cwd=site.directory))
    site.callback(process.kill)


def start_api_server(site):
    """Returns the option by which clients find it."""
    bridge()
    (site.directory / "tokens").write_text("token,tester,tester,system:masters\n")
    run("openssl", "genrsa", "-out", site.directory / "accounts.key", "2048")
    serve(site, "etcd")
    options = """--etcd-servers=http://127.0.0.1:2379 --cert-dir=. --token-auth-file=tokens --bind-address=127.0.0.1
        --advertise-address=10.40.0.1 --service-cluster-ip-range=10.96.0.0/24 --service-account-issuer=https://localhost
        --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key"""
    serve(site, "kube-apiserver", *options.split())
    config = f"--kubeconfig={site.directory / 'kubeconfig'}"
    authority = f"--certificate-authority={site.directory / 'apiserver.crt'}"
    for words in [
        ["set-cluster", "test", "--server=https://127.0.0.1:6443", authority],
        ["set-credentials", "test", "--token=token"],
        ["set-context", "test", "--cluster=test", "--user=test", "--namespace=shop"],
        ["use-context", "test"],
    ]:
        run("kubectl", config, "config", *words)
    ask = ["kubectl", config, "get", "--raw=/readyz"]
    until("the API server", lambda: subprocess.run(ask, capture_output=True, check=False).stdout == b"ok")
    return config


@unittest.skipUnless(all(map(shutil.which, TOOLS)), f"it needs {', '.join(TOOLS)}")
class ApiServer(unittest.TestCase):
    def test_the_chart_installs_and_keeps_its_secrets_through_upgrades_and_reinstallation(self):
        with Site() as site:
            config = start_api_server(site)
            chart = [config, "warren", PACKAGING / "helm/warren"]

            def get(kind):
                return json.loads(run("kubectl", config, "get", kind, "warren", "-o", "json"))

            run("kubectl", config, "create", "namespace", "shop")
            run("kubectl", config, "label", "namespace", "shop", "pod-security.kubernetes.io/enforce=restricted")
            run("kubectl", config, "create", "serviceaccount", "default")
            run("helm", "install", *chart)
            secrets, template = get("secret")["data"], get("statefulset")["spec"]["template"]
            self.assertEqual(get("poddisruptionbudget")["spec"]["maxUnavailable"], 1)

            # The strictest security standard admits its pods.
            pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "warren-0"}, "spec": template["spec"]}
            pod["spec"]["volumes"].append({"name": "data", "persistentVolumeClaim": {"claimName": "data-warren-0"}})
            (site.directory / "pod.json").write_text(json.dumps(pod))
            run("kubectl", config, "create", "-f", site.directory / "pod.json")

            run("helm", "upgrade", *chart, "--set=replicas=5,antiAffinity=required,tls.secretName=tls,config=heartbeat = 30")
            self.assertNotEqual(get("statefulset")["spec"]["template"]["metadata"], template["metadata"])
            self.assertEqual(get("secret")["data"], secrets)
            run("helm", "uninstall", config, "warren")
            run("helm", "install", *chart)
            self.assertEqual(get("secret")["data"], secrets)
