"""Reads the metrics of a node."""

from prometheus_client.parser import text_string_to_metric_families

from tests.support.http.serving import Client

Samples = dict[tuple[str, str], float]


async def samples_of(client: Client) -> Samples:
    """Return the value of each metric, by its name and the values of its labels."""
    async with client.get('/metrics') as response:
        assert response.status == 200
        assert response.content_type == 'text/plain'
        text = await response.text()
    return {
        (sample.name, ','.join(sample.labels.values())): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }
