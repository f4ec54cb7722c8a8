"""Runs the control plane under load, kills the leader of the store, and checks the results."""

import time
from base64 import b64decode, b64encode
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from threading import Event as Signal
from typing import Any

import psutil

from tests.system.etcd.nodes import Nodes, wait_for
from tests.system.kubernetes.control_plane import ControlPlane
from tests.system.kubernetes.judge import has_levelled_off, judge_events, judge_revisions, peaks_of
from tests.system.kubernetes.load import WRITERS, StoreWatcher, Watcher, Writer

DEPLOYMENTS = '/apis/apps/v1/namespaces/default/deployments'
LEASES = '/apis/coordination.k8s.io/v1/namespaces/kube-system/leases'

STEP = 10.0
"""Seconds between two observations."""

POD = {
    'metadata': {'labels': {'app': 'shop'}},
    'spec': {
        'containers': [{'name': 'shop', 'image': 'shop'}],
        # No kubelet reports that the node works, or that a pod has ended.
        'tolerations': [{'operator': 'Exists'}],
        'terminationGracePeriodSeconds': 0,
    },
}
JOB = {'template': {'spec': {**POD['spec'], 'restartPolicy': 'Never'}}}
OBJECTS = {
    '/api/v1/nodes': {
        'metadata': {'name': 'imaginary'},
        'status': {'allocatable': {'pods': '100'}, 'capacity': {'pods': '100'}},
    },
    DEPLOYMENTS: {
        'metadata': {'name': 'shop'},
        'spec': {'replicas': 3, 'selector': {'matchLabels': {'app': 'shop'}}, 'template': POD},
    },
    '/apis/batch/v1/namespaces/default/cronjobs': {
        'metadata': {'name': 'report'},
        'spec': {
            'schedule': '* * * * *',
            'concurrencyPolicy': 'Replace',
            'jobTemplate': {'spec': JOB},
        },
    },
}


def run(folder: Path, minutes: float, kill_every: float, show: Callable[[str], None]) -> list[str]:
    """Run the experiment; return what went wrong.

    kill_every: seconds between two kills of the leader.
    show: gets each line of the report.
    """
    with Nodes(folder) as nodes, ControlPlane(folder, nodes.endpoints) as plane:
        experiment = Experiment(nodes, plane, show)
        experiment.run(60 * minutes, kill_every)
        return experiment.problems


class Experiment:
    """One run on a control plane that has just started."""

    def __init__(self, nodes: Nodes, plane: ControlPlane, show: Callable[[str], None]) -> None:
        self.problems: list[str] = []
        self._nodes = nodes
        self._plane = plane
        self._show = show
        self._kills = 0
        self._replicas = 3
        self._pods: set[str] = set()  # of the Deployment, once the scheduler has bound them
        self._jobs: set[str] = set()
        self._renewals: dict[str, set[str]] = defaultdict(set)  # the times of each lease
        self._memory: dict[str, list[float]] = defaultdict(list)  # in MB

    def run(self, seconds: float, kill_every: float) -> None:
        """Make changes for some seconds, then check everything."""
        plane = self._plane
        self._show(f'Kubernetes {plane.ask("GET", "/version")[1]["gitVersion"]}')
        for path, body in OBJECTS.items():
            status, answer = plane.ask('POST', path, body)
            if status != 201:
                raise ConnectionError(f'POST {path} failed: {answer}')
        writer, watcher = Writer(plane), Watcher(plane)
        store = StoreWatcher(self._nodes.endpoints)
        stop_writing, stop_watching = Signal(), Signal()
        with ThreadPoolExecutor(WRITERS + 2) as pool:
            writing = [pool.submit(writer.run, number, stop_writing) for number in range(WRITERS)]
            watching = pool.submit(watcher.run, stop_watching), pool.submit(store.run)
            try:
                self._disturb(seconds, kill_every, writer)
                stop_writing.set()
                for each in writing:
                    each.result()
                revision = self._revision()
                with suppress(TimeoutError):  # the checks say what is missing
                    wait_for(
                        'the watch', lambda: store.changes and store.changes[-1][0] >= revision
                    )
                    changes = {*writer.acknowledged}
                    wait_for('the watch', lambda: changes <= {e.change for e in [*watcher.events]})
            finally:
                stop_writing.set()
                stop_watching.set()
                store.process.kill()
        for each in watching:
            each.result()
        self._check_watches(writer, watcher, store, revision)
        self._check_controllers(seconds)
        self._check_store()

    def _disturb(self, seconds: float, kill_every: float, writer: Writer) -> None:
        """Kill leaders, scale the Deployment, and observe. A node is down for one step."""
        start, killed = time.monotonic(), None
        for step in range(1, int(seconds / STEP) + 1):
            time.sleep(max(start + step * STEP - time.monotonic(), 0))
            self._observe()
            if killed is not None:
                self._nodes.start(killed)
                killed = None
            elif step * STEP >= (self._kills + 0.5) * kill_every:
                killed = self._nodes.leader()
                self._nodes.kill(killed)
                self._kills += 1
                self._show(
                    f'{step * STEP:5.0f} s: killed node {killed}; '
                    f'{len(writer.acknowledged)} changes; '
                    + ', '.join(f'{name} {each[-1]:.0f} MB' for name, each in self._memory.items())
                )
            if step % 3 == 0:
                replicas = 2 + step // 3 % 4
                patch = {'spec': {'replicas': replicas}}
                if self._plane.ask('PATCH', f'{DEPLOYMENTS}/shop', patch)[0] == 200:
                    self._replicas = replicas
        if killed is not None:
            self._nodes.start(killed)
        self._nodes.wait_until_ready()

    def _list(self, path: str) -> list[Any]:
        status, answer = self._plane.ask('GET', path)
        return answer['items'] if status == 200 else []

    def _bound_pods(self) -> set[str]:
        pods = self._list('/api/v1/namespaces/default/pods?labelSelector=app=shop')
        return {pod['metadata']['uid'] for pod in pods if 'nodeName' in pod['spec']}

    def _observe(self) -> None:
        self._pods |= self._bound_pods()
        self._jobs |= {job['metadata']['name'] for job in self._list('/apis/batch/v1/jobs')}
        for lease in self._list(LEASES):
            name = lease['metadata']['name']
            name = 'kube-apiserver' if name.startswith('apiserver-') else name
            self._renewals[name].add(lease['spec']['renewTime'])
        groups = {
            'largest node': self._nodes.processes.values(),
            'API server': [self._plane.processes['kube-apiserver']],
        }
        for name, processes in groups.items():
            sizes = [psutil.Process(each.pid).memory_info().rss / 1e6 for each in processes]
            self._memory[name].append(max(sizes))

    def _revision(self) -> int:
        return int(self._nodes.ask(0, 'kv/range', {'key': 'YQ=='})['header']['revision'])

    def _check(self, text: str, *problems: str, is_right: bool = True) -> None:
        """Show a result, and record it if it is wrong."""
        if problems or not is_right:
            text = '; '.join([text, *problems[:10]])
            self.problems.append(text)
        self._show(f'{"FAILED" if problems or not is_right else "ok"}: {text}')

    def _check_watches(
        self, writer: Writer, watcher: Watcher, store: StoreWatcher, revision: int
    ) -> None:
        self._check(
            f'{len(writer.acknowledged)} changes of ConfigMaps were acknowledged, and '
            f'{len(writer.unknown)} failed, with {self._kills} kills of the leader; the longest '
            f'request took {writer.longest:.1f} s',
            is_right=bool(writer.acknowledged and self._kills),
        )
        self._check(
            f'the watch at the API server has {len(watcher.events)} events, each once and in order',
            *watcher.errors,
            *judge_events(watcher.events, writer.acknowledged, writer.unknown),
        )
        self._check(
            f'the watch of all keys at the store has {len(store.changes)} events, each once and '
            'without a gap',
            *judge_revisions(store.changes),
            is_right=bool(store.changes) and store.changes[-1][0] >= revision,
        )

    def _check_controllers(self, seconds: float) -> None:
        with suppress(TimeoutError):
            wait_for('the Pods', lambda: len(self._bound_pods()) == self._replicas)
        sets, pods = self._list('/apis/apps/v1/namespaces/default/replicasets'), self._bound_pods()
        self._check(
            f'the Deployment has {len(sets)} ReplicaSet, and {len(pods)} of {self._replicas} Pods; '
            f'{len(self._pods)} Pods were created and scheduled in all',
            is_right=(len(sets), len(pods)) == (1, self._replicas),
        )
        self._check(
            f'the CronJob has made {len(self._jobs)} Jobs',
            is_right=len(self._jobs) >= max(seconds // 60 - 1, 1),
        )
        for name, process in self._plane.processes.items():
            # The controller manager and the scheduler end if they cannot renew their leases.
            self._check(
                f'{name} still runs; its lease was seen with {len(self._renewals[name])} times of '
                'renewal',
                is_right=process.poll() is None and len(self._renewals[name]) > seconds / STEP / 2,
            )

    def _check_store(self) -> None:
        # The API server writes this key, and then compacts the store up to the revision in it.
        request = {'key': b64encode(b'compact_rev_key').decode()}
        (record,) = self._nodes.ask(0, 'kv/range', request)['kvs']
        compacted = int(b64decode(record['value']))

        def error_at(revision: int) -> str:
            answer = self._nodes.ask(0, 'kv/range', {**request, 'revision': revision})
            return str(answer.get('error', ''))

        with suppress(TimeoutError):
            wait_for('the compaction', lambda: error_at(compacted - 1))
        self._check(
            f'the API server has begun {record["version"]} compactions; the store is compacted up '
            f'to revision {compacted} of {self._revision()}',
            is_right='compacted' in error_at(compacted - 1)
            and not error_at(int(record['mod_revision'])),
        )
        for name, sizes in self._memory.items():
            peaks = ', '.join(f'{peak:.0f}' for peak in peaks_of(sizes))
            self._check(
                f'memory of the {name}, peak of each third of the run: {peaks} MB',
                is_right=has_levelled_off(sizes),
            )
        logs = ''.join(self._nodes.log_of(number).read_text() for number in self._nodes.processes)
        self._check(
            'all nodes run, and none has logged a traceback',
            is_right='Traceback' not in logs
            and all(each.poll() is None for each in self._nodes.processes.values()),
        )
