"""The etcd API's counters for `GET /metrics`. `http.rest.prometheus` names the metrics."""

from collections import Counter

from consensual._net.histogram import Histogram

CODE_NAMES = (
    *('OK', 'Canceled', 'Unknown', 'InvalidArgument', 'DeadlineExceeded', 'NotFound'),
    *('AlreadyExists', 'PermissionDenied', 'ResourceExhausted', 'FailedPrecondition', 'Aborted'),
    *('OutOfRange', 'Unimplemented', 'Internal', 'Unavailable', 'DataLoss', 'Unauthenticated'),
)
"""The label for each status code of gRPC, as Go spells it."""

_KINDS = {
    (False, False): 'unary',
    (True, False): 'client_stream',
    (False, True): 'server_stream',
    (True, True): 'bidi_stream',
}


class MethodCounters:
    """Counts and times the calls of one gRPC method.

    labels: the kind of the method, its service and its name.
    started: the number of calls that have started.
    handled: the number of calls that have ended, by status code.
    durations: a histogram of how long the ended calls took.
    """

    __slots__ = 'durations', 'handled', 'labels', 'started'

    def __init__(self, labels: tuple[str, str, str]) -> None:
        self.labels = labels
        self.started = 0
        self.handled: Counter[int] = Counter({0: 0})
        self.durations = Histogram()

    def end(self, code: int, seconds: float) -> None:
        """Count a call that has ended with that status code."""
        self.handled[code] += 1
        self.durations.add(seconds)

    def count_by_name(self) -> list[tuple[str, int]]:
        """Return the items of `handled`, with the names of the codes."""
        return [(CODE_NAMES[code], count) for code, count in self.handled.items()]


class Counters:
    """Counts the traffic of one node's etcd API.

    methods: the counters of each gRPC method, by its path.
    received_bytes, sent_bytes: the total sizes of the gRPC messages.
    failed_proposals: writes that were not applied, or whose outcome is unknown.
    """

    def __init__(self) -> None:
        self.methods: dict[str, MethodCounters] = {}
        self.received_bytes = self.sent_bytes = self.failed_proposals = 0

    def method(
        self, path: str, has_many_requests: bool, has_many_responses: bool
    ) -> MethodCounters:
        """Return the counters for a path such as `/etcdserverpb.KV/Put`; create them if needed.

        Counters are never removed.
        """
        _, service, name = path.split('/')
        kind = _KINDS[has_many_requests, has_many_responses]
        return self.methods.setdefault(path, MethodCounters((kind, service, name)))
