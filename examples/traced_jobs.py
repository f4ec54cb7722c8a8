"""One OpenTelemetry trace from the producer of a job to its worker.

Promise: the span of each attempt is a child of the span that put the job.
"""

from dataclasses import dataclass, field

from opentelemetry.propagate import extract, inject
from opentelemetry.trace import SpanKind, get_tracer

from consensual.collections import Queue

tracer = get_tracer(__name__)


@dataclass
class Mail:
    to: str
    trace: dict[str, str] = field(default_factory=dict[str, str])


async def put_mail(mails: Queue[Mail], to: str) -> int:
    with tracer.start_as_current_span('put mail', kind=SpanKind.PRODUCER):
        mail = Mail(to)
        inject(mail.trace)
        return await mails.put(mail)


async def send_mail(mail: Mail) -> None:
    with tracer.start_as_current_span('send mail', extract(mail.trace), SpanKind.CONSUMER):
        print(f'sent to {mail.to}')
