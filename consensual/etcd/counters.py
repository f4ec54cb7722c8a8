"""What the etcd API counts for `GET /metrics`; see `http.rest.prometheus` for the names."""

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
    """The calls of one method of gRPC.

    labels: the kind of the method, its service and its name.
    started: the number of calls that have started.
    handled: the number of calls that have ended, by status code.
    durations: of the calls that have ended.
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
    """The counters of one node.

    methods: by their paths in gRPC.
    received_bytes, sent_bytes: of the messages of gRPC.
    failed_proposals: writes that were not applied, or whose outcome is unknown.
    """

    def __init__(self) -> None:
        self.methods: dict[str, MethodCounters] = {}
        self.received_bytes = self.sent_bytes = self.failed_proposals = 0

    def method(
        self, path: str, has_many_requests: bool, has_many_responses: bool
    ) -> MethodCounters:
        """Return the counters for a path such as `/etcdserverpb.KV/Put`. They are kept for good."""
        _, service, name = path.split('/')
        kind = _KINDS[has_many_requests, has_many_responses]
        return self.methods.setdefault(path, MethodCounters((kind, service, name)))
