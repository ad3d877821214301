"""Boots systemd in a container that is built from namespaces and an overlay of the host's files.

The overlay is in memory, so nothing that the container writes outlives it. It uses the host's network only
for commands that request it, such as ``pip install``. When its init process ends, so do all its processes and
mounts.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from tests.docs.markdown import ROOT
from tests.faults.conftest import cannot_run, need
from tests.waiting import DEADLINE_S, until

ENVIRONMENT = (
    f"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:{sys.base_prefix}/bin",
    "HOME=/root",
)
PROGRAM_PATHS = (str(ROOT), sys.prefix, sys.base_prefix)
"""The checkout and its Python. A machine has them at the same paths, wherever they are."""
BOOT = """
set -e
root=$1/root top=$1/top name=$2 checkout=$3
shift 2
mount --make-rprivate /
mkdir "$root" "$top"
mount -t tmpfs -o size=2g top "$top"
mkdir "$top/upper" "$top/work" "$top/changes" "$top/changing"
mount -t overlay -o "lowerdir=/,upperdir=$top/upper,workdir=$top/work" root "$root"
cd "$root"
mkdir checkout old
mount -t overlay -o "lowerdir=$checkout,upperdir=$top/changes,workdir=$top/changing" checkout checkout
mount -t proc proc proc
mount -o bind,ro proc/sys proc/sys  # these settings are those of the machine below
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 groups sys/fs/cgroup
mount -t tmpfs -o mode=755 run run
mount -t tmpfs tmp tmp
for path; do  # the new /tmp hides what is below it, and the overlay of / lacks other file systems
    [ -z "$(ls -A ".$path" 2>/dev/null)" ] || continue
    layer=$(mktemp -d -p "$top")
    mkdir -p "$layer/upper" "$layer/work" ".$path"
    mount -t overlay -o "lowerdir=$path,upperdir=$layer/upper,workdir=$layer/work" program ".$path"
done
mount -t tmpfs -o mode=755 dev dev
for device in null zero full random urandom tty; do
    touch "dev/$device"
    mount --bind "/dev/$device" "dev/$device"
done
mkdir dev/pts dev/shm
mount -t devpts -o newinstance,ptmxmode=0666 pts dev/pts
ln -s pts/ptmx dev/ptmx
ln -s /proc/self/fd dev/fd
ip link set lo up
hostname "$name"
echo "$name" > etc/hostname
printf '127.0.0.1 localhost\\n127.0.1.1 %s\\n' "$name" > etc/hosts
tr -d - < proc/sys/kernel/random/uuid > etc/machine-id
rm -rf etc/fstab etc/rc?.d etc/systemd/system/*.wants
rm -rf var/lib/private var/lib/kvgossip opt/kvgossip etc/kvgossip
find lib/systemd/system/*.wants ! -type d ! -name 'systemd-journald*' ! -name 'dbus*' -delete
pivot_root . old  # after chroot, systemd could give no unit another user
exec env -i container=kvgossip PATH="$PATH" sh -c '
    umount -l /old
    mount --make-rshared /
    exec /lib/systemd/systemd --unit=multi-user.target --show-status=no --log-target=console'
"""


@dataclass(frozen=True, slots=True)
class SystemdHost:
    """A booted container. ``init_pid`` is the PID of its init process on the host."""

    name: str
    init_pid: int

    def command(self, command: str, *, directory: str = "/root", is_online: bool = False) -> list[str]:
        """Return the argv that runs a bash command as root. ``is_online`` uses the host's network."""
        namespaces = ["--mount", "--pid", "--uts", "--ipc", "--cgroup", *(() if is_online else ("--net",))]
        names = [name for name in os.environ if is_online and name.startswith("PIP_")]
        pip_variables = [f"{name}={os.environ[name]}" for name in names]
        return [
            *(
                "env",
                "--ignore-environment",
                *ENVIRONMENT,
                *pip_variables,
                "nsenter",
                f"--target={self.init_pid}",
                *namespaces,
            ),
            *("bash", "-e", "-c", f"cd {directory}\n{command}"),
        ]

    def run(
        self, command: str, *, directory: str = "/root", is_online: bool = False
    ) -> subprocess.CompletedProcess[str]:
        """Run a bash command in the container to completion."""
        return subprocess.run(
            self.command(command, directory=directory, is_online=is_online),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=DEADLINE_S,
            check=False,
        )

    def check_output(self, command: str, *, directory: str = "/root", is_online: bool = False) -> str:
        """Run a command that must succeed. Returns what it prints."""
        result = self.run(command, directory=directory, is_online=is_online)
        assert result.returncode == 0, f"{command}\nended with {result.returncode}:\n{result.stdout}"
        return result.stdout


@contextmanager
def booted(name: str) -> Iterator[SystemdHost]:
    """Boot a machine with this host name."""
    need("unshare", "nsenter", "ip", "systemctl", root=True)
    parent = _control_groups()
    directory = Path(tempfile.mkdtemp(prefix="kvgossip-machine-"))
    group = parent / directory.name
    group.mkdir()
    namespaces = ["--mount", "--pid", "--uts", "--ipc", "--net", "--cgroup", "--kill-child"]
    enter = ["sh", "-c", f'echo $$ > {group}/cgroup.procs && exec "$@"', "sh"]
    with (directory / "console").open("wb") as console:
        outer = subprocess.Popen(
            [
                *enter,
                "unshare",
                *namespaces,
                "bash",
                "-c",
                BOOT,
                "bash",
                str(directory),
                name,
                *PROGRAM_PATHS,
            ],
            stdin=subprocess.DEVNULL,
            stdout=console,
            stderr=subprocess.STDOUT,
        )
    try:
        yield _wait_booted(name, outer, directory / "console")
    finally:
        outer.kill()  # kills the init process, and with it the whole container
        outer.wait()
        until(lambda: not (group / "cgroup.events").read_text().startswith("populated 1"), "all have ended")
        for path in sorted(group.rglob("*/"), reverse=True):
            path.rmdir()
        group.rmdir()
        shutil.rmtree(directory)


def connect(machines: Sequence[SystemdHost]) -> None:
    """Put machines into one network, in which they know each other's names."""
    hub, *others = machines
    hub.check_output(
        "ip link add lan type bridge && ip link set lan up && ip address add 10.77.0.1/24 dev lan"
    )
    for number, machine in enumerate(others, start=2):
        cable = f"type veth peer name lan netns {machine.init_pid}"
        subprocess.run(
            ["ip", "link", "add", f"to-{machine.name}", "netns", str(hub.init_pid), *cable.split()],
            check=True,
        )
        hub.check_output(f"ip link set to-{machine.name} master lan up")
        machine.check_output(f"ip link set lan up && ip address add 10.77.0.{number}/24 dev lan")
    for machine in machines:
        for number, other in enumerate(machines, start=1):
            if other is not machine:  # its own name is at 127.0.1.1, as Debian has it
                machine.check_output(f"echo 10.77.0.{number} {other.name} >> /etc/hosts")


def _control_groups() -> Path:
    """Return the mount point of cgroup v2."""
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    mount_points = [mount_point for _, mount_point, kind, *_ in mounts if kind == "cgroup2"]
    if not mount_points:
        cannot_run("systemd needs version 2 of control groups")
    return Path(mount_points[0])


def _wait_booted(name: str, outer: subprocess.Popen[bytes], console: Path) -> SystemdHost:
    def has_booted() -> bool:
        assert outer.poll() is None, f"the machine did not start:\n{console.read_text()}"
        if not machines:
            children = Path(f"/proc/{outer.pid}/task/{outer.pid}/children").read_text().split()
            machines.extend(SystemdHost(name, int(child)) for child in children)
        return bool(machines) and machines[0].run("systemctl is-system-running").stdout.strip() in (
            "running",
            "degraded",  # some of the host's units cannot run in the container
        )

    machines: list[SystemdHost] = []
    with suppress(AssertionError):
        until(has_booted, "systemd has started")
        return machines[0]
    raise AssertionError(f"systemd did not start:\n{console.read_text()}")
