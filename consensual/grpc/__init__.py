"""etcd's gRPC API, for `consensual serve --grpc`. Needs the extra `grpc`.

The rules are those of `consensual.http.etcd`. This package only converts its messages, and protects
the port. See docs/etcd.md for what is supported.
"""

from consensual.grpc.server import GrpcServer

__all__ = ['GrpcServer']
