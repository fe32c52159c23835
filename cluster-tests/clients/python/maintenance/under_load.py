"""All flows run through each planned operation. The cases share a cluster, which the last two resize."""

import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from harness.wait import eventually

from maintenance.cluster import HOME, TIMEOUT, Cluster, Node, Vhost, wait_for
from maintenance.flow import Flow, Run
from maintenance.flows import all_flows


def replicas(queue: dict[str, Any]) -> set[str]:
    return {queue["node"], *queue.get("members", []), *queue.get("synchronised_slave_nodes", [])}


def has_its_copies(queue: dict[str, Any]) -> bool:
    """Whether the queue is on one node or on at least three, as the kind in its name says."""
    name = queue["name"]
    if "single" in name or ("classic" in name and name.startswith("mqtt-subscription-")):
        return len(replicas(queue)) == 1
    return len(replicas(queue)) >= 3


def is_ready(queue: dict[str, Any]) -> bool:
    """Whether the queue has its replicas, and the MQTT client that declared it has left."""
    return queue.get("consumers") == 0 and has_its_copies(queue)


def counted_drops(nodes: list[Node]) -> int:
    return sum(node.metric("warren_mqtt_redeliveries_dropped_total") for node in nodes if not node.has_exited())


def faults(run: Run, flows: list[Flow], earlier_drops: int) -> list[str]:
    found = [f"{flow.name}: {fault}" for flow in flows for fault in flow.faults()]
    dropped = {flow.name: sorted(numbers) for flow in flows if (numbers := flow.dropped())}
    counted = counted_drops(run.vhost.nodes) - earlier_drops
    if sum(map(len, dropped.values())) > counted:
        found.append(f"only {counted} of these missing QoS 0 messages were counted: {dropped}")
    return found


@contextmanager
def traffic(
    vhost: Vhost,
    leaving: Iterable[int] = (),
    restarts: bool = False,
    make_flows: Callable[[Run], Iterable[Flow]] = all_flows,
    has_old_nodes: bool = False,
) -> Iterator[None]:
    """Runs the flows before, during and after the block, and fails if one of them has a fault."""
    run = Run(vhost, set(leaving), restarts, has_old_nodes)
    flows = list(make_flows(run))
    for flow in flows:
        flow.declare()
    wait_for("the queues", lambda: all(is_ready(queue) for queue in vhost.queues().values()))
    # A node that leaves takes its counter with it.
    staying = [node for index, node in enumerate(vhost.nodes) if index not in run.leaving]
    earlier_drops = counted_drops(staying)

    try:
        for flow in flows:
            flow.start()
        eventually(lambda: all(flow.works_since(0) for flow in flows), TIMEOUT, every=0.5)
        idle = {flow.name: flow.offline for flow in flows if not flow.works_since(0)}
        assert not idle, f"these flows did not start: {idle}"

        yield

        run.command_ended = time.time()
        for flow in flows:
            flow.after_command()
        eventually(lambda: all(flow.works_since(run.command_ended) for flow in flows), TIMEOUT, every=0.5)

        # A message counts as lost only when it has had time to arrive.
        run.stop_publishing.set()
        if not eventually(lambda: not faults(run, flows, earlier_drops), TIMEOUT, every=1):
            pytest.fail("\n".join(faults(run, flows, earlier_drops)), pytrace=False)
        print(f"{len(flows)} flows delivered {sum(len(flow.ledger.received()) for flow in flows)} messages")
    finally:
        run.disconnect.set()
        eventually(lambda: not any(thread.is_alive() for flow in flows for thread in flow.threads), TIMEOUT)


def test_rebalance_of_leaders(vhost: Vhost) -> None:
    with traffic(vhost):
        before = vhost.queues()
        vhost.nodes[1].run("queues", "rebalance", "all")

        def moved_types() -> set[str]:
            return {queue["type"] for name, queue in vhost.queues().items() if queue["node"] != before.get(name, queue)["node"]}

        wait_for("new leaders of each type", lambda: moved_types() >= {"classic", "quorum", "stream"})


def test_rolling_restart(vhost: Vhost) -> None:
    with traffic(vhost, leaving=range(len(vhost.nodes)), restarts=True):
        vhost.nodes[1].run("upgrade", "rolling_restart")
    assert {len(node.boots()) for node in vhost.nodes} == {2}


def test_rebalance_of_replicas(cluster: Cluster, vhost: Vhost) -> None:
    with traffic(vhost):
        cluster.grow_to(4)
        vhost.nodes[1].run("queues", "rebalance", "all", "--replicas")
    moved_types = {queue["type"] for queue in vhost.queues().values() if vhost.nodes[3].name in replicas(queue)}
    assert moved_types >= {"classic", "quorum"}


def test_decommission(cluster: Cluster, vhost: Vhost) -> None:
    cluster.grow_to(4)
    with traffic(vhost, leaving=[HOME]):
        vhost.nodes[1].run("ctl", "decommission", vhost.nodes[HOME].name)
        wait_for("the node to exit", vhost.nodes[HOME].has_exited)
