"""`consensual state` reads a backup or asks a cluster, and never chooses between the two."""

from consensual.testing.free_ports import free_url
from tests.unit.cli.served_cluster import run


def test_backup_together_with_a_node_is_refused(tmp_path, capsys):
    assert run('state', '--backup', tmp_path / 'backup.db', '--node', free_url()) == 2
    assert 'either --backup or --node' in capsys.readouterr().err
