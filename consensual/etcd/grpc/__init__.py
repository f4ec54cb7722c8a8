"""etcd's gRPC API, for `consensual serve --grpc`. Needs the extra `grpc`.

`consensual.etcd` handles the requests. This package only converts between protobuf and the
JSON form of the messages, and protects the listener. See docs/operations/etcd.md for what is
supported.
"""

from consensual.etcd.grpc.server import GrpcServer

__all__ = ['GrpcServer']
