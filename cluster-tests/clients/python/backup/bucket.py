"""The bucket `backups` of a test's S3 store, and the schedule that writes to it."""

import json
import subprocess
from collections.abc import Callable

from harness.wait import eventually

from backup.site import Line, Site

DESTINATION = "s3://backups/production"
KEY = "warren"
SECRET = "open/sesame+"
# A takeover comes two minutes after a node's death.
SCHEDULE_WAIT = 300


class Bucket:
    def __init__(self, site: Site) -> None:
        self.site = site

    def variables(self) -> dict[str, str]:
        endpoint = self.site.scenario.options.s3
        empty = self.site.files / "empty.conf"
        empty.touch()
        return {
            "WARREN_CONFIG_FILE": str(empty),
            "AWS_ENDPOINT_URL": endpoint,
            "AWS_ACCESS_KEY_ID": KEY,
            "AWS_SECRET_ACCESS_KEY": SECRET,
            "AWS_EC2_METADATA_DISABLED": "true",
            "RCLONE_CONFIG": str(empty),
            "RCLONE_S3_PROVIDER": "SeaweedFS",
            "RCLONE_S3_ENDPOINT": endpoint,
            "RCLONE_S3_ACCESS_KEY_ID": KEY,
            "RCLONE_S3_SECRET_ACCESS_KEY": SECRET,
        }

    def rclone(self, *words: object) -> str:
        return subprocess.check_output(["rclone", "--quiet", *(str(word).replace("s3://", ":s3:") for word in words)], text=True)

    def backups(self) -> list[Line]:
        return json.loads(self.site.run("backup", "list", DESTINATION, "--json"))

    def schedule(self) -> Line:
        return json.loads(self.site.http("GET", "backup-schedule"))

    def await_run(self, which: str, accepts: Callable[[Line], object] = bool) -> Line:
        """Waits for the schedule's `running`, `last` or `last_clean`."""
        seen: Line = {}

        def has_come() -> bool:
            seen.update(self.schedule())
            return bool(seen[which] and accepts(seen[which]))

        assert eventually(has_come, SCHEDULE_WAIT, every=0.25), seen
        return seen[which]

    def findings(self) -> dict[str, str]:
        findings = self.site.rows("cluster_status")["findings"]
        return {finding["problem"]: finding["reason"] for finding in findings if finding["problem"].startswith("backup")}
