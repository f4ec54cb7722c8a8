"""A state machine whose commands can fail after a restart."""

import asyncio


class Guests:
    """Stores names, but raises for those in `bad`."""

    def __init__(self, bad=(), result='welcome'):
        self.names, self.bad, self.result = [], bad, result
        self.processors = {'add': self.add, 'slowly': self.slowly, 'later': self.later}
        self.queries = {'names': lambda _: self.names}

    def add(self, name):
        if name in self.bad:
            raise MemoryError
        self.names.append(name)
        return self.result

    async def slowly(self, name):
        await asyncio.sleep(0.01)
        return self.add(name)

    def later(self, name, *, context):
        context.call_later(0, 'add', name)

    def snapshot(self):
        return self.names

    def restore(self, value):
        self.names = value

    def reset(self):
        self.names = []


def reports(node):
    return [str(problem) for problem in node.problems() if problem.kind == 'replay']
