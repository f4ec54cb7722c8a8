"""Writes and applies commands under an active version."""

import json
from typing import Any, Optional


def log(machine: Any, action: str, parameters: Any, used: Optional[str]) -> str:
    """Return the parameters as the log has them."""
    processor, text = machine.processors[action], json.dumps(parameters)
    return text if used is None else processor.narrow(processor.complete(text), used)


def apply(machine: Any, action: str, text: str) -> Any:
    processor = machine.processors[action]
    return processor(processor.decode(text))
