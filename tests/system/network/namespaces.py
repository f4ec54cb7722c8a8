"""`Network`: hosts in Linux network namespaces, whose packets a test can drop or delay.

It needs root and iproute2. With iptables, packets are lost without an error. Without iptables, the
route of the sender is blocked instead, so that the sender gets an error immediately.
"""

import os
import shutil
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Self

from yarl import URL

from tests.support.processes import rights

PORT = 8000


def reason_to_skip() -> str:
    """Return why a `Network` cannot be created on this machine, or '' if it can."""
    if reason := rights.reason_to_skip(rights.NET_ADMIN, rights.SYS_ADMIN):
        return reason
    if shutil.which('ip') is None:
        return 'not installed: ip, of iproute2'
    if has_iptables() and '-P FORWARD DROP' in run('iptables', '-S', 'FORWARD'):
        return 'this machine forwards no packets'
    return ''


def has_iptables() -> bool:
    """Return whether iptables is installed."""
    return shutil.which('iptables') is not None


def run(*command: object) -> str:
    """Run a command; return its output. Raises `RuntimeError` with its error text."""
    done = subprocess.run([*map(str, command)], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise RuntimeError(f'{" ".join(map(str, command))}: {done.stderr.strip()}')
    return done.stdout


class Host:
    """A network namespace with an IP address.

    uses_routes: whether `drop_from` blocks the routes of the senders, instead of using iptables.
    """

    def __init__(self, name: str, address: str, *, uses_routes: bool) -> None:
        self.name = name
        self.address = address
        self.uses_routes = uses_routes

    def __repr__(self) -> str:
        return f'Host({self.name}, {self.address})'

    @property
    def url(self) -> URL:
        """The URL of the node on this host."""
        return URL.build(scheme='http', host=self.address, port=PORT)

    @property
    def wrapper(self) -> Sequence[str]:
        """The command that runs another command on this host."""
        return 'ip', 'netns', 'exec', self.name

    @property
    def settings(self) -> Path:
        """The folder with files that programs on this host see in /etc."""
        return Path('/etc/netns', self.name)

    def configure(self, files: Mapping[str, str]) -> None:
        """Set files in /etc for the programs that start on this host from now on."""
        self.settings.mkdir(parents=True, exist_ok=True)
        for name, text in files.items():
            (self.settings / name).write_text(text)

    def drop(self, *match: object) -> None:
        """Drop incoming packets that match these options of iptables."""
        run(*self.wrapper, 'iptables', '-A', 'INPUT', *match, '-j', 'DROP')

    def drop_from(self, others: 'Sequence[Host]') -> None:
        """Drop all packets from these hosts. Packets to them still arrive."""
        for other in others:
            if self.uses_routes:
                run(*other.wrapper, 'ip', 'route', 'add', 'blackhole', self.address)
            else:
                self.drop('-s', other.address)

    def lose(self, share: float) -> None:
        """Drop this share of all incoming packets, at random."""
        self.drop('-m', 'statistic', '--mode', 'random', '--probability', share)

    def disturb(self, seconds: float, jitter: float, loss: float) -> None:
        """Delay outgoing packets, and drop a share of them.

        Raises `RuntimeError` if the kernel has no netem.
        """
        noise = 'delay', f'{1e3 * seconds}ms', f'{1e3 * jitter}ms', 'loss', f'{100 * loss}%'
        run(*self.wrapper, 'tc', 'qdisc', 'add', 'dev', 'eth0', 'root', 'netem', *noise)

    def heal(self) -> None:
        """End `drop_from` and `lose`."""
        run(*self.wrapper, 'ip', 'route', 'flush', 'type', 'blackhole')
        if has_iptables():
            run(*self.wrapper, 'iptables', '-F', 'INPUT')


class Network:
    """Hosts that are connected by a bridge. The test itself has an address at the bridge, too.

    uses_routes: see `Host`.
    """

    def __init__(self, size: int, *, uses_routes: bool) -> None:
        # Names and addresses contain the process id, so that test runs do not disturb each other.
        # The prefix is short, because the name of an interface may have at most 15 characters.
        self.prefix = f'cx{os.getpid()}'
        self.subnet = f'10.{os.getpid() % 200 + 20}.{os.getpid() // 200 % 250}'
        self.hosts = [
            Host(f'{self.prefix}n{number}', f'{self.subnet}.{number}', uses_routes=uses_routes)
            for number in range(1, size + 1)
        ]

    def __repr__(self) -> str:
        return f'Network({self.subnet}.0/24, {len(self.hosts)} hosts)'

    def cable(self, number: int) -> str:
        """Return the name of the interface that connects a host to the bridge."""
        return f'{self.prefix}v{number}'

    def make(self) -> Self:
        """Create the bridge, the hosts and their interfaces."""
        bridge = self.prefix
        run('ip', 'link', 'add', bridge, 'type', 'bridge')
        run('ip', 'address', 'add', f'{self.subnet}.254/24', 'dev', bridge)
        run('ip', 'link', 'set', bridge, 'up')
        for number, host in enumerate(self.hosts):
            cable = self.cable(number)
            run('ip', 'netns', 'add', host.name)
            run('ip', 'link', 'add', cable, 'type', 'veth', 'peer', 'eth0', 'netns', host.name)
            run('ip', 'link', 'set', cable, 'master', bridge, 'up')
            inside = *host.wrapper, 'ip'
            run(*inside, 'address', 'add', f'{host.address}/24', 'dev', 'eth0')
            run(*inside, 'link', 'set', 'eth0', 'up')
            run(*inside, 'link', 'set', 'lo', 'up')
        return self

    def limit(self, host: Host, mbit: int) -> None:
        """Limit the link of a host to that many Mbit/s, in each direction."""
        rate = 'root', 'tbf', 'rate', f'{mbit}mbit', 'burst', '32kbit', 'latency', '200ms'
        run('tc', 'qdisc', 'add', 'dev', self.cable(self.hosts.index(host)), *rate)
        run(*host.wrapper, 'tc', 'qdisc', 'add', 'dev', 'eth0', *rate)

    def isolate(self, host: Host) -> None:
        """Cut a host off from all other hosts. The test can still reach it."""
        others = [other for other in self.hosts if other is not host]
        host.drop_from(others)
        for other in others:
            other.drop_from([host])

    def heal(self) -> None:
        """End all disturbances, apart from those of `Host.disturb` and `limit`."""
        for host in self.hosts:
            host.heal()

    def remove(self) -> None:
        """Remove everything that `make` has created, even if it failed."""
        links = [self.cable(number) for number in range(len(self.hosts))]
        for link in (*links, self.prefix):
            with suppress(RuntimeError):
                run('ip', 'link', 'delete', link)
        for host in self.hosts:
            with suppress(RuntimeError):
                run('ip', 'netns', 'delete', host.name)
            shutil.rmtree(host.settings, ignore_errors=True)


@contextmanager
def network_of(size: int, *, uses_routes: bool) -> Iterator[Network]:
    """Create a network; remove it at the end of the block."""
    network = Network(size, uses_routes=uses_routes)
    try:
        yield network.make()
    finally:
        network.remove()
