"""Restores and imports in a cluster of two nodes, of which the driver kills the first."""

import json

from backup.site import REFUSED, Site


def lines(bodies: str) -> str:
    return "".join(json.dumps({"payload": body}) + "\n" for body in bodies)


def test_transient_messages_are_backed_up(site: Site) -> None:
    """They fill three pages."""
    site.publish(site.declare("transient", "classic"), [bytes(1_100_000)] * 6, delivery_mode=1)
    site.run("backup", "create", site.files / "backup")
    site.channel.queue_purge("transient")


def test_imports_are_begun(site: Site) -> None:
    site.connect(1).queue_declare("survivor", durable=True)
    for queue in ["through-0", "through-1"]:
        site.run("messages", "import", site.declare(queue, "quorum"), given=lines("ab"), node=0)


def test_imports_go_on_through_any_node(site: Site) -> None:
    for node in range(2):
        words = ["messages", "import", f"through-{node}"]
        site.run(*words, "--resume", given=lines("axc"), node=node, status=REFUSED, says="another input")
        site.run(*words, "--resume", given=lines("abc"), node=node)
        assert [line["payload"] for line in site.export(f"through-{node}")] == list("abc")

        # An input that begins alike proves nothing, and neither does the record of the run that skipped it.
        site.run(*words, "--skip", 2, given=lines("axc"), node=1 - node, status=1, says="unverified 2")
        site.run(*words, "--resume", given=lines("axcd"), node=node, status=1, says="unverified 2")


def test_an_import_needs_no_majority(site: Site) -> None:
    site.run("messages", "import", "survivor", given=lines("ab"))
    site.run("messages", "import", "survivor", "--resume", given=lines("abc"))
    assert [line["payload"] for line in site.export("survivor")] == list("abc")
