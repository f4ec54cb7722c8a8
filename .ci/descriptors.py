"""Generate `descriptors.binpb` from the .proto files of the gRPC API.

`python .ci/descriptors.py [FILE]` writes that file, or another one. It needs grpcio-tools. See
`consensual/etcd/grpc/messages.py` for why the result is not a Python module.
"""

import sys
from pathlib import Path

from grpc_tools import protoc

FOLDER = Path(__file__).resolve().parents[1] / 'consensual' / 'etcd' / 'grpc' / 'protos'


def main() -> int:
    """Run the compiler of protobuf; return its exit status."""
    output = sys.argv[1] if len(sys.argv) > 1 else FOLDER / 'descriptors.binpb'
    names = sorted(path.name for path in FOLDER.glob('*.proto'))
    options = f'--proto_path={FOLDER}', f'--descriptor_set_out={output}', '--include_imports'
    return protoc.main(['protoc', *options, *names])


if __name__ == '__main__':
    sys.exit(main())
