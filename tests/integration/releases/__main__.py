"""`python -m tests.integration.releases`: print what the code has and `releases.toml` lacks."""

from tests.integration.releases.inventory import subtract, sum_up, take_inventory, to_toml
from tests.support.history import read_releases

print(to_toml(subtract(take_inventory(), sum_up(read_releases()))))  # noqa: T201 - its task
