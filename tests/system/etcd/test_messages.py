"""The protobuf messages are current, have the numbers of etcd, and are converted correctly."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from aetcd.rpc import kv_pb2, rpc_pb2
from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet
from google.protobuf.json_format import ParseDict

from consensual.etcd.errors import EtcdError
from consensual.etcd.grpc import messages
from consensual.etcd.grpc.server import PATHS
from tests.system.etcd.nodes import ROOT


def test_descriptors_are_those_of_the_proto_files(tmp_path: Path) -> None:
    """If this fails, run `python .ci/descriptors.py`."""
    pytest.importorskip('grpc_tools')
    subprocess.run([sys.executable, ROOT / '.ci/descriptors.py', tmp_path / 'new'], check=True)
    assert [*FileDescriptorSet.FromString((tmp_path / 'new').read_bytes()).file] == [
        *messages.FILES
    ]


def facts_of(file: FileDescriptorProto) -> set[tuple[Any, ...]]:
    """Return all that clients depend on in a file."""
    facts: set[tuple[Any, ...]] = set()
    for message in file.message_type:
        facts |= {
            (
                message.name,
                f.name,
                f.number,
                f.type,
                f.type_name,
                f.label,
                f.HasField('oneof_index'),
            )
            for f in message.field
        }
        facts |= {(message.name, v.name, v.number) for e in message.enum_type for v in e.value}
    facts |= {(enum.name, v.name, v.number) for enum in file.enum_type for v in enum.value}
    facts |= {
        (service.name, m.name, m.input_type, m.output_type, m.client_streaming, m.server_streaming)
        for service in file.service
        for m in service.method
    }
    return facts


@pytest.mark.parametrize('module', [kv_pb2, rpc_pb2], ids=['keys', 'rpc'])
def test_names_and_numbers_are_those_of_a_client_library_in_the_same_process(module: Any) -> None:
    """The library has registered the same names with protobuf."""
    theirs = FileDescriptorProto.FromString(module.DESCRIPTOR.serialized_pb)
    (ours,) = (file for file in messages.FILES if file.package == theirs.package)
    assert len(facts_of(ours)) > 10
    assert facts_of(ours) - facts_of(theirs) == set()


def test_each_method_has_a_function() -> None:
    assert PATHS.keys() == messages.METHODS.keys()


def test_response_is_encoded_as_by_the_mapping_of_protobuf() -> None:
    name = '.etcdserverpb.WatchResponse'
    value = {
        'header': {'cluster_id': str(2**64 - 1)},
        'watch_id': '-1',
        'created': True,
        'events': [{'type': 'DELETE', 'kv': {'key': 'AP8='}, 'prev_kv': {}}, {}],
    }
    expected = ParseDict(value, messages.class_of(name)()).SerializeToString()
    assert messages.encode(name, value) == expected


def test_request_keeps_fields_that_are_present_but_empty() -> None:
    request = rpc_pb2.TxnRequest(
        compare=[{'key': b'\0\xff', 'target': 'MOD', 'mod_revision': 0}],
        failure=[{'request_txn': {}}],
    )
    assert messages.decode('.etcdserverpb.TxnRequest', request.SerializeToString()) == {
        'compare': [{'key': 'AP8=', 'target': 2, 'mod_revision': 0}],
        'failure': [{'request_txn': {}}],
    }


def test_long_list_of_operations_is_refused_before_it_is_converted() -> None:
    with pytest.raises(EtcdError, match='too many operations'):
        messages.decode('.etcdserverpb.TxnRequest', b'\x12\x00' * 500_000)


@pytest.mark.more
def test_serve_without_the_option_does_not_import_grpcio() -> None:
    """Nor do the other parts of the package."""
    code = (
        'import sys, pkgutil, importlib, consensual\n'
        'def load(package):\n'
        '    for each in pkgutil.iter_modules(package.__path__, package.__name__ + "."):\n'
        '        if each.name != "consensual.etcd.grpc" and not each.name.endswith("__main__"):\n'
        '            module = importlib.import_module(each.name)\n'
        '            if each.ispkg:\n'
        '                load(module)\n'
        'load(consensual)\n'
        'assert {"consensual.cli.serve.listeners", "consensual.etcd.api"} <= sys.modules.keys()\n'
        'assert not {"grpc", "google.protobuf"} & sys.modules.keys()\n'
    )
    subprocess.run([sys.executable, '-c', code], check=True, cwd=ROOT)
