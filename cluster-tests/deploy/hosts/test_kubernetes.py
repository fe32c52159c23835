"""The chart under a real kubelet, while a client publishes numbered messages through the Service."""

import os
import unittest
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import kubernetes_cluster
import pika
from helm_release import Release
from kubernetes_cluster import poll
from traffic import QUEUE, Traffic

# run.sh puts the images here, and the previous release's tree if it has that release's binary.
DIRECTORY = Path(os.environ["WARREN_TEST_KUBERNETES"])
OLD_CHART = DIRECTORY / "old/node/packaging/helm/warren"


def setUpModule() -> None:
    kubernetes_cluster.start(DIRECTORY, DIRECTORY / "images.tar")


class ReleaseTest(unittest.TestCase):
    release: Release
    # Whether the checks at the end of `traffic` have passed.
    is_verified = False

    def discard(self) -> None:
        if not self.is_verified:
            print(self.release.describe(), flush=True)
        self.release.discard()

    @contextmanager
    def traffic(self) -> Iterator[Traffic]:
        """Publishes during the block. Afterwards the cluster must be whole, and have each confirmed message once and in order."""
        self.service = self.release.service()
        # An earlier test may have left messages with the same numbers.
        with pika.BlockingConnection(self.service) as connection:
            connection.channel().queue_delete(QUEUE)

        traffic = Traffic(lambda: [self.service], interval=0.25)
        self.addCleanup(traffic.stop)
        traffic.await_progress()
        yield traffic
        self.release.await_rollout()
        traffic.await_progress()

        self.assert_whole()
        self.assertEqual(traffic.lost(), set())
        self.assertEqual([body for body in traffic.received if body in traffic.confirmed], sorted(traffic.confirmed, key=int))
        self.is_verified = True
        print(f"{len(traffic.confirmed)} confirmed messages were kept", end=" ... ", flush=True)

    def assert_whole(self) -> None:
        nodes = [self.release.node(ordinal) for ordinal in range(3)]
        self.assertEqual(self.release.members(), nodes)
        poll("three voters", lambda: self.release.voters() == set(nodes))
        self.assertEqual([pod["status"]["containerStatuses"][0]["restartCount"] for pod in self.release.pods()], [0, 0, 0])


class Installed(ReleaseTest):
    """Pods are slow to start, so a test takes over the release of the previous test, unless that has left it in doubt."""

    shared: Release | None = None

    def setUp(self) -> None:
        self.release = Installed.shared or Release()
        self.addCleanup(self.hand_over)
        if not Installed.shared:
            self.release.install()

    def hand_over(self) -> None:
        Installed.shared = self.release if self.is_verified else None
        if not self.is_verified:
            self.discard()

    @classmethod
    def tearDownClass(cls) -> None:
        if cls.shared:
            cls.shared.discard()

    def test_a_changed_setting_reaches_every_node(self) -> None:
        with self.traffic():
            self.release.upgrade("config=channel_max = 123")
            for pod in self.release.pods():
                node = self.release.service()
                node.host = pod["status"]["podIP"]
                with pika.BlockingConnection(node) as connection:
                    self.assertEqual(connection._impl.params.channel_max, 123)

    def test_a_deleted_pod_returns(self) -> None:
        with self.traffic():
            self.release.kubectl("delete", "pod", "warren-1", "--wait=false")

    def test_all_pods_return_after_being_deleted_at_once(self) -> None:
        with self.traffic():
            self.release.kubectl("delete", "pods", "--all", "--wait=false")

    def test_evictions_take_turns(self) -> None:
        with self.traffic():
            self.assertEqual(self.release.evict(2), "")
            self.assertIn("disruption budget", self.release.evict(0))
            poll("the second eviction", lambda: not self.release.evict(0))

    def test_the_first_pod_rejoins_without_its_volume(self) -> None:
        # Only the first pod may form a cluster, and it must not form a second one.
        volume = self.release.get("pvc/data-warren-0")["spec"]["volumeName"]
        with self.traffic():
            self.release.kubectl("delete", "pvc/data-warren-0", "pod/warren-0", "--wait=false")
        self.assertNotEqual(self.release.get("pvc/data-warren-0")["spec"]["volumeName"], volume)

    def test_scaling_to_five_and_back_restarts_no_other_pod(self) -> None:
        release = self.release
        pods = release.pod_ids()
        # With a single queue, a rebalance would have nothing to even out.
        queues = ["invoices", "refunds"]
        with pika.BlockingConnection(release.service()) as connection:
            for queue in queues:
                connection.channel().queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum"})

        with self.traffic() as traffic:
            release.upgrade("replicas=5")
            release.exec(0, "warren", "queues", "rebalance", "all", "--replicas")
            self.assertEqual(release.voters().union(*map(release.voters, queues)), set(map(release.node, range(5))))
            traffic.await_progress()

            release.exec(0, "warren", "ctl", "decommission", release.node(3), release.node(4))
            release.upgrade("replicas=3")
            release.kubectl("delete", "pvc", "data-warren-3", "data-warren-4")
        self.assertEqual(release.pod_ids(), pods)

    def test_reinstalling_finds_the_volumes_and_the_password(self) -> None:
        with self.traffic():
            self.release.uninstall()
            self.release.install()
            self.assertEqual(self.release.service().credentials, self.service.credentials)
            # The new Service has another address.
            self.service = self.release.service()

    def test_the_first_pod_forms_no_second_cluster_while_the_others_start(self) -> None:
        # The first pod boots without data, before the name server knows the other pods.
        with self.traffic():
            self.release.uninstall()
            self.release.kubectl("delete", "pvc/data-warren-0")
            self.release.install()
            self.assert_whole()
            self.service = self.release.service()


@unittest.skipUnless(OLD_CHART.exists(), "it needs OLD_BIN")
class PreviousRelease(ReleaseTest):
    def test_its_chart_and_image_are_upgraded(self) -> None:
        self.release = Release()
        self.addCleanup(self.discard)
        self.release.install(OLD_CHART, "old")

        with self.traffic():
            self.release.upgrade("image.tag=latest")
            disabled = self.release.disabled_flags()
            self.release.exec(0, "rabbitmqctl", "enable_feature_flag", "all")
            self.assertLess(self.release.disabled_flags(), disabled)
