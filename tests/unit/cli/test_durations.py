"""All durations take the same units."""

import json

import pytest

from consensual._host.durations import parse_duration
from consensual.cli.config import config_of
from tests.support.http.served_cluster import Output, cluster_served, consensual, run


@pytest.mark.parametrize(
    ('value', 'seconds'),
    [(2, 2), ('.5', 0.5), ('1e3', 1000), ('250ms', 0.25), ('9s', 9), ('1.5m', 90), ('2d', 172_800)],
)
def test_duration_is_a_number_with_an_optional_unit(value: float | str, seconds: float) -> None:
    assert parse_duration(value) == seconds


@pytest.mark.parametrize('value', ['', 'm', '1w', '1 h', '1h30m', '1.2.3s', 'inf', 'nan', 10**400])
def test_other_values_are_no_durations(value: float | str) -> None:
    with pytest.raises(ValueError, match='use a value such as'):
        parse_duration(value)


@pytest.mark.parametrize(
    'line',
    [
        *('serve --heartbeat', 'serve --remove-after', 'serve --verify-every', 'serve --history'),
        *('probe --timeout', 'bench --seconds', 'kv put a 1 --ttl', 'kv cas a 1 --absent --ttl'),
    ],
)
def test_every_duration_takes_units(line: str, capsys: Output) -> None:
    """`--help` ends the command once the earlier options have been checked."""
    statuses = [run(*line.split(), value, '--help') for value in ('500ms', '0.5m', '1w')]
    assert statuses == [0, 0, 2]
    assert "'1w'" in capsys.readouterr().err


@pytest.mark.parametrize(
    ('value', 'flags', 'seconds'),
    [('"250ms"', {}, 0.25), *((value, {'heartbeat': 0.5}, 0.5) for value in ('0', 'inf', 'nan'))],
)
def test_heartbeat_of_a_file_counts_unless_overridden(value, flags, seconds, tmp_path) -> None:
    path = tmp_path / 'node.toml'
    path.write_text(f'url = "http://127.0.0.1:1"\ndata-dir = "data"\nheartbeat = {value}\n')
    assert config_of(flags, path).heartbeat == seconds


@pytest.mark.asyncio
async def test_ttl_with_a_unit_reaches_the_store(capsys: Output) -> None:
    async with cluster_served(1) as (node,):
        assert await consensual('kv', 'put', 'key', 1, '--ttl', '10h', '--node', node.url) == 0
        capsys.readouterr()
        assert await consensual('kv', 'export', '--node', node.url) == 0
    assert 35_000 < json.loads(capsys.readouterr().out)['ttl'] <= 36_000
