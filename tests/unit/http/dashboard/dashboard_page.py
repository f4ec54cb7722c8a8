"""Reads the dashboard as its page does."""

from consensual.http.dashboard.view import ClusterView
from tests.support.waiting import until


class Page(ClusterView):
    """Reads the view as an open page does."""

    def roles(self) -> dict[str, str]:
        return {member['name']: member['role'] for member in self.read()['members']}

    def events(self) -> list[str]:
        return [event['text'] for event in self.read()['events']]

    async def until_problems(self, count: int) -> list[str]:
        """Wait until there are so many problems, and return them."""
        await until(lambda: len(self.read()['problems']) == count, 10, pause=0.1)
        return self.read()['problems']
