"""`warren migrate` with a URL as its target."""

import subprocess
import tempfile

from .case import Api, Case, becomes, equal
from .definitions import SECTIONS, fill


def test_changes_are_followed_and_messages_kept(case: Case) -> None:
    target = Api(case.scenario.options.other_port, case.vhost)
    fill(case)
    case.queue("kept")
    case.user("u", "")
    command = [*case.nodes[0]["warren"], "migrate", "definitions", "--on-conflict=skip"]
    command += ["--from", f"http://guest:guest@127.0.0.1:{case.port}", "--to"]
    refused = subprocess.run(
        [*command, f"http://guest:s3cret@127.0.0.1:{target.port}"], capture_output=True, check=False
    )
    equal((refused.returncode, b"401" in refused.stderr, b"s3cret" in refused.stderr), (69, True, False))

    def sizes() -> list[int]:
        document = target.get("definitions")
        return [len(document[section]) for section in [*SECTIONS, "users"]]

    with tempfile.TemporaryDirectory() as directory:
        command += [f"http://guest:guest@127.0.0.1:{target.port}", "--follow", "--state", f"{directory}/state"]
        follower = subprocess.Popen([*command, "--interval", "0.2"], stdout=subprocess.DEVNULL)
        try:
            becomes(sizes, [2, 1, 1, 1, 1, 2])
            target.publish("kept")
            for path in [
                "queues/$/kept",
                "queues/$/q",
                "exchanges/$/x",
                "policies/$/p",
                "vhost-limits/$/max-queues",
                "users/$-u",
            ]:
                case.expect(204, f"DELETE {path}")
            becomes(sizes, [1, 0, 0, 0, 0, 1])
            equal(target.get("queues/$/kept")["messages"], 1)
        finally:
            follower.kill()
            follower.wait()
