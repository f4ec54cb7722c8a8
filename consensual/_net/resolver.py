"""Adapts `dns` to aiohttp. It is a separate module because `dns` must work without aiohttp."""

import socket

from aiohttp.abc import AbstractResolver, ResolveResult

from consensual._net.dns import find_addresses


class Resolver(AbstractResolver):
    """Lets an `aiohttp.ClientSession` use `find_addresses`."""

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> list[ResolveResult]:
        """Return the TCP addresses of a host. Raises `OSError`."""
        return [
            ResolveResult(
                hostname=host,
                # A link-local IPv6 address is only valid together with its network interface.
                host=f'{address[0]}%{address[3]}' if any(address[3:]) else address[0],
                port=port,
                family=found,
                proto=protocol,
                flags=socket.AI_NUMERICHOST,
            )
            for found, _, protocol, _, address in await find_addresses(host, port)
            if family in (found, socket.AF_UNSPEC)
        ]

    async def close(self) -> None:
        """Do nothing."""
