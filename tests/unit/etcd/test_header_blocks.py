"""`HeaderDecoder` and the library hpack get the same valid and damaged blocks, and must agree."""

from collections.abc import Callable, Iterator
from functools import partial
from random import Random

import pytest
from hpack import Decoder, Encoder, HPACKError, OversizedHeaderListError

from consensual.etcd.grpc.header_blocks import HeaderDecoder

LIMIT = 6000
NAMES = b':path', b'token', b'grpc-timeout', b'a', b''


def outcome_of(decode: Callable[[bytes], object], block: bytes) -> object:
    try:
        return dict(decode(block))
    except OversizedHeaderListError:
        return 'too large'
    except HPACKError:
        return 'invalid'


def random_blocks(random: Random) -> Iterator[bytes]:
    """Yield blocks that fill and resize the table. Some are repeated, and some damaged."""
    encoder = Encoder()
    sizes = random.choice([(1,), (0, 1, 9), (1, 126, 127, 128), (1, 1, 1, 1, 2000, 4064, 4065)])
    for _ in range(80):
        if random.random() < 0.02:
            encoder.header_table_size = random.choice([0, 30, 31, 100, 4096, 4096])
        fields = []
        for _ in range(random.randrange(4)):
            value = b'%c' % random.randrange(60) * random.choice(sizes)
            is_sensitive = random.random() < 0.1
            fields.append((random.choice(NAMES), value, is_sensitive))
        uses_huffman = max(sizes) < 100 and random.random() < 0.5
        block = bytearray(encoder.encode(fields, huffman=uses_huffman))
        if random.random() < 0.03:
            start = random.randint(0, len(block))
            block[start : start + random.randrange(3)] = random.randbytes(random.randrange(3))
        yield bytes(block)
        if random.random() < 0.05:
            yield from 2 * [bytes(block)]


def test_blocks_are_decoded_as_hpack_decodes_them() -> None:
    kinds = set()
    for seed in range(100):
        ours = HeaderDecoder(LIMIT).decode
        theirs = partial(Decoder(LIMIT).decode, raw=True)
        for block in random_blocks(Random(seed)):
            expected = outcome_of(theirs, block)
            assert outcome_of(ours, block) == expected, seed
            if isinstance(expected, str):
                kinds.add(expected)
                break
        else:
            kinds.add('valid')
    assert kinds == {'valid', 'invalid', 'too large'}


def test_huffman_code_is_decoded_as_hpack_decodes_it() -> None:
    random = Random(0)
    strings = [bytes([first, second]) for first in range(256) for second in b'0 \0\xff']
    blocks = [Encoder().encode([(b':authority', string, True)]) for string in strings]
    blocks += [b'\x01\x83' + random.randbytes(3) for _ in range(2000)]
    ours = HeaderDecoder(LIMIT).decode
    theirs = partial(Decoder(LIMIT).decode, raw=True)
    for block in blocks:
        assert outcome_of(ours, block) == outcome_of(theirs, block), block


def entry(value: bytes) -> bytes:
    """Return a block that adds the field `a`, whose size is 33 bytes more than its value."""
    return Encoder().encode([(b'a', value)], huffman=False)


NEWEST, SECOND = b'\xbe', b'\xbf'
LARGE = b'v' * 2967  # two such fields reach `LIMIT`

RULES = {
    '2.3.3 last static index': ([b'\xbd'], {b'www-authenticate': b''}),
    '2.3.3 index after a new entry': ([entry(b'1'), NEWEST, entry(b'2'), NEWEST], {b'a': b'2'}),
    '2.3.3 name beyond the table': ([b'\x7e\0'], 'invalid'),
    '4.2 size update after a field': ([b'\x82\x20'], 'invalid'),
    '4.2 largest size': ([b'\x20\x3f\xe1\x1f'], {}),
    '4.2 too large a size': ([b'\x3f\xe2\x1f'], 'invalid'),
    '4.3 entry evicted by a size update': ([entry(b''), NEWEST, b'\x3f\x01', NEWEST], 'invalid'),
    '4.4 entries that fill the table': ([entry(b''), entry(b'v' * 4030), SECOND], {b'a': b''}),
    '4.4 entry evicted by another': ([entry(b''), entry(b'v' * 4031), SECOND], 'invalid'),
    '4.4 entry larger than the table': ([entry(b''), entry(b'v' * 4064), NEWEST], 'invalid'),
    '4.4 name of an evicted entry': ([entry(b'v' * 4063), b'\x7e\0', NEWEST], {b'a': b''}),
    '5.1 longest integer': ([b'\x3f\x80\x80\x80\x80\0'], {}),
    '5.1 too long an integer': ([b'\x3f\x80\x80\x80\x80\x80\0'], 'invalid'),
    '5.1 truncated integer': ([b'\x3f\x80'], 'invalid'),
    '5.2 truncated string': ([b'\x01\x02v'], 'invalid'),
    '5.2 Huffman code with wrong padding': ([b'\x01\x81\x00'], 'invalid'),
    '5.2 padding of seven bits': ([b'\x01\x84\0\0\0\x7f'], {b':authority': b'00000'}),
    '5.2 padding of eight bits': ([b'\x01\x81\xff'], 'invalid'),
    '5.2 code EOS': ([b'\x01\x85\xff\xff\xff\xfc\x1f'], 'invalid'),
    '6.1 index 0': ([b'\x80'], 'invalid'),
    '6.2.1 repeated block adds again': ([entry(b'1'), entry(b'1'), SECOND], {b'a': b'1'}),
    '6.2.2 field without indexing': ([b'\x01\x01v', NEWEST], 'invalid'),
    '6.2.3 field that is never indexed': ([b'\x11\x01v', NEWEST], 'invalid'),
    '7.3 indexes that reach the limit': ([entry(LARGE), 2 * NEWEST], {b'a': LARGE}),
    '7.3 literal beyond the limit': ([entry(LARGE), NEWEST + entry(LARGE + b'v')], 'too large'),
}


@pytest.mark.parametrize('name', RULES)
def test_last_block_follows_the_rule(name: str) -> None:
    """The sections are those of RFC 7541."""
    (*earlier, last), expected = RULES[name]
    decoder = HeaderDecoder(LIMIT)
    for block in earlier:
        decoder.decode(block)
    assert outcome_of(decoder.decode, last) == expected
