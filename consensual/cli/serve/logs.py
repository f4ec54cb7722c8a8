"""The output of `serve`: a log of text or JSON lines, with a limit for repeated messages."""

import json
import logging
import sys
from collections import Counter, OrderedDict
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from time import gmtime, monotonic, strftime
from typing import Any, TextIO

from consensual._host.logs import FOLDER, make_safe

BURST, PERIOD = 5, 30.0
"""A message is logged at most `BURST` times in `PERIOD` seconds; further ones are only counted."""

SIMILAR_LIMIT = 100
"""Maximum number of different messages that one logging call in this package writes in `PERIOD`
seconds, such as those about rejected commands. Further messages share one counter."""

COUNTER_LIMIT = 1000
"""Maximum number of different messages that are counted at a time, to limit the use of memory."""


def protect_streams() -> None:
    """Replace `sys.stdout` and `sys.stderr` by streams that discard what they cannot write.

    Otherwise a full disk or a closed pipe would make `print` raise in the middle of a command, on
    this node only. Its state would then differ from that of the others, and the node would stop.
    """
    for name in ('stdout', 'stderr'):
        if (stream := getattr(sys, name)) is not None:
            setattr(sys, name, _LossyStream(stream))


class _LossyStream:
    """A text stream that ignores write errors.

    These include `ValueError`, which a stream raises if it is closed or cannot encode the text.
    """

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    def write(self, text: str) -> int:
        with suppress(OSError, ValueError):
            self._stream.write(text)
        return len(text)

    def writelines(self, lines: Iterable[str]) -> None:
        for line in lines:
            self.write(line)

    def flush(self) -> None:
        with suppress(OSError, ValueError):
            self._stream.flush()


def set_up_logging(*, is_json: bool) -> None:
    """Log to standard error, as text or as one JSON object per line."""
    handler = CountingHandler(sys.stderr)
    handler.addFilter(make_safe)  # also sanitise records from the application and other packages
    if is_json:
        handler.setFormatter(JsonFormatter())
    else:
        handler.setFormatter(logging.Formatter('%(asctime)s %(levelname)s %(message)s'))
    logging.basicConfig(level=logging.INFO, handlers=[handler], force=True)
    logging.getLogger('aiohttp.access').setLevel(logging.WARNING)  # no line for each request


@dataclass(slots=True)
class _Counter:
    """Counts the occurrences of a message."""

    # Logger and level, for the line that reports the count. The log record itself is not kept,
    # because its traceback could keep large objects alive.
    fields: dict[str, object]
    text: str
    call_site: tuple[str, int]  # the line of code that has logged the message
    start: float  # the time of the first occurrence
    count: int = 0


class CountingHandler(logging.StreamHandler[TextIO]):
    """Rate-limits repeated messages: writes the first few occurrences, and later a total count.

    Otherwise a client could fill the disk by sending many invalid requests, each of which is
    logged. There is no timer: the number is written when any message arrives after `PERIOD`.
    """

    def __init__(self, stream: TextIO) -> None:
        super().__init__(stream)
        # Keyed by logger name and message text, oldest counter first.
        self._counters: OrderedDict[tuple[str, str], _Counter] = OrderedDict()
        self._counters_by_call_site: Counter[tuple[str, int]] = Counter()

    def emit(self, record: logging.LogRecord) -> None:
        """Write a record, or count it."""
        try:
            text = record.getMessage()
        except Exception:  # noqa: BLE001 - otherwise, a bad log call would raise in its caller
            return self.handleError(record)
        now = monotonic()
        while self._counters:
            oldest = next(iter(self._counters.values()))
            if now - oldest.start < PERIOD and len(self._counters) < COUNTER_LIMIT:
                break
            self._counters.popitem(last=False)
            self._counters_by_call_site[oldest.call_site] -= 1
            if oldest.count > BURST:  # otherwise all of its occurrences were written
                seconds = min(PERIOD, now - oldest.start)
                total = f'{oldest.text} ({oldest.count} times in {seconds:.3g} s)'
                super().emit(logging.makeLogRecord({**oldest.fields, 'msg': total}))
        counter = self._find_counter(record, text, now)
        counter.count += 1
        if counter.count <= BURST:
            super().emit(record)
        return None

    def _find_counter(self, record: logging.LogRecord, text: str, now: float) -> _Counter:
        """Return the counter for a message, creating it if necessary.

        Once a call site in this package has `SIMILAR_LIMIT` counters, its new messages share one.
        """
        fields = {name: getattr(record, name) for name in ('name', 'levelno', 'levelname')}
        new = _Counter(fields, text, (record.pathname, record.lineno), now)
        key = record.name, text
        may_be_full = key not in self._counters and record.pathname.startswith(FOLDER)
        if may_be_full and self._counters_by_call_site[new.call_site] >= SIMILAR_LIMIT:
            new.text = f'messages like this one: {text}'
            key = record.pathname, str(record.lineno)
        if key not in self._counters:
            self._counters[key] = new
            self._counters_by_call_site[new.call_site] += 1
        return self._counters[key]


class JsonFormatter(logging.Formatter):
    """Formats each record as a JSON object in one line, with the time in UTC."""

    def format(self, record: logging.LogRecord) -> str:
        """Return the record as JSON."""
        seconds = strftime('%Y-%m-%dT%H:%M:%S', gmtime(record.created))
        fields = {
            'time': f'{seconds}.{int(record.msecs):03}Z',
            'level': record.levelname.lower(),
            'logger': record.name,
            'message': record.getMessage(),
        }
        if record.exc_text:  # from `make_safe`
            fields['exception'] = record.exc_text
        return json.dumps(fields)
