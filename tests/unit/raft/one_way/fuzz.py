"""`python -m tests.unit.raft.one_way.fuzz SECONDS`: feeds mutated packets to a transport.

Most packets get a correct checksum, so that they reach the parser behind it. The program limits its
address space to 512 MiB, and fails on any exception that reaches the event loop.
"""

import asyncio
import sys
from importlib import import_module
from time import monotonic

from tests.support.packets import A, B, Network, pack

TEXTS = (
    b'[1,"c","test://127.0.0.1:1/a",{"x":[1.5,null]}]',
    b'["missing","m","http://127.0.0.1",["n",3]]',
    b'["reply","c","test://127.0.0.1",[0,1]]',
    b'["error","c","test://127.0.0.1","text"]',
)
TOKENS = (
    *(bytes([byte]) for byte in b'[]{}",:@/%?#.-0f \\\n\0\xff'),
    *(b'', b'[]', b'true', b'NaN', b'1e999', b'7fff', b'xn--', b'\\ud800', b'\\u2100', b'\\u00e9'),
    *(b'9' * 5000, b'[' * 5000, b'x' * 60_000),
)


def mutate(data, random):
    for _ in range(random.randrange(4)):
        start = random.randrange(len(data) + 1)
        data = data[:start] + random.choice(TOKENS) + data[start + random.randrange(4) :]
    return data


def make_packet(random):
    text = mutate(random.choice(TEXTS), random)
    match random.randrange(6):
        case 0:
            return mutate(pack(text), random)
        case 1:
            return pack(text, mutate(b'n %x 3' % random.randrange(3), random))
        case 2:
            return pack(text, b'%x 0 2' % random.getrandbits(64))
        case 3:
            return pack(text, b'endless %x 8000' % random.getrandbits(15))
    return pack(text)


async def fuzz(is_finished):
    """Deliver packets until `is_finished` returns True for their number; return that number."""
    errors, count = [], 0
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
    async with Network() as network:
        a, b = await network.add(A), await network.add(B)
        while not is_finished(count):
            for _ in range(500):
                a.deliver(make_packet(network.random))
                count += 1
            assert await asyncio.wait_for(b.call(A, text='x' * 3000, reply=count), 60) == count
            assert not errors, errors
            for record in a.written, b.written, a.node.arrived:
                record.clear()
    return count


if __name__ == '__main__':
    resource = import_module('resource')  # not on Windows
    resource.setrlimit(resource.RLIMIT_AS, (512 << 20, 512 << 20))
    end = monotonic() + float(sys.argv[1])
    total = asyncio.run(fuzz(lambda _: monotonic() > end))
    usage = resource.getrusage(resource.RUSAGE_SELF)
    sys.stdout.write(f'{total} packets, {usage.ru_utime:.0f} s CPU, max RSS {usage.ru_maxrss}\n')
