"""`warren migrate` with a URL as its target."""

import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

from pika.exceptions import NackError, UnroutableError

from .case import Api, Case, becomes, equal
from .definitions import SECTIONS, fill


def test_changes_are_followed_and_messages_kept(case: Case) -> None:
    target = Api(case.scenario.options.other_port, case.vhost)
    fill(case)
    case.queue("kept")
    case.user("u", "")
    command = [*case.nodes[0]["warren"], "migrate", "definitions"]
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


def test_no_confirmed_message_goes_with_an_empty_queue(case: Case) -> None:
    channel = case.channel()
    channel.confirm_delivery()

    def is_confirmed(queue: str) -> bool:
        try:
            channel.basic_publish("", queue, b"m", mandatory=True)
        except (UnroutableError, NackError):
            return False
        return True

    with ThreadPoolExecutor() as pool:
        for kind in ["classic", "quorum", "stream"]:
            case.queue(kind, kind)
            case.expect(204, "POST prune/$/queue", {"name": kind})
            for step in range(20):
                name = f"{kind}{step}"
                case.queue(name, kind)
                pruning = pool.submit(case.send, "POST", "prune/$/queue", {"name": name})
                # The pause only varies the step of the deletion that the publish meets.
                time.sleep(step / 2500)
                outcome = is_confirmed(name), pruning.result().status
                assert outcome != (True, 204), name
                assert is_confirmed(name) == (case.send("GET", f"queues/$/{name}").status == 200), name


def test_only_a_virtual_host_without_queues_is_pruned(case: Case) -> None:
    case.expect(201, "PUT vhosts/$-pruned")
    case.expect(201, "PUT queues/$-pruned/q", {"durable": True})
    case.expect(400, "POST prune/$-pruned/vhost", {})
    case.expect(204, "DELETE queues/$-pruned/q")
    case.expect(204, "POST prune/$-pruned/vhost", {})
    case.expect(404, "GET vhosts/$-pruned")
