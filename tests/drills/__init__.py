"""Drills: programs that take a real cluster through one demanding situation."""

import shutil

STORE_FAULTS = "--faults" if shutil.which("weed") else ""
SHORT_FORMS = {
    "tests.drills.elastic": "grow --keys 5000 --quiet 4",
    "benchmarks.resize": (
        "--megabytes 20 --memory 0 --rate 100 --calm 1 --calm-ms inf --rest 2 "
        "--engine hash --set maxmemory=400mb --set snapshot_log_bytes=2mb --set log_tail_bytes=256kb"
    ),
    "tests.drills.overload": "--scale 0.05 --memory-gb 1",
    "tests.drills.load_balancer": "--members 30000 --impatient 60 --backoff 1.5 --outdated-s 2",
    "tests.drills.layout": "--keys 5000 --stay 3 --split-mb 16",
    "tests.drills.lost_group": "--losses 2 --change-rule",
    "tests.drills.full_disks": "--file-system tmpfs --disk-mb 100",
    "tests.drills.machine_drill": "",
    "tests.drills.restore_drill": f"--keys 10000 --clock-error 0.5 --phase 2 {STORE_FAULTS}",
    "tests.drills.standby_drill": "--round-trip-ms 10 --seconds 0.2 --outage 0.5 --keys 100 --west-nodes 1",
    "tests.drills.move_in": "--keys 2000 --members 600 --kills 1 --seed 1",
    "tests.programs.celery_restarts": "--only redraft",
}
"""The arguments with which CI runs each drill."""
