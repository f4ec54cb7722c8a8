"""The untyped item of the benchmark `queue`: a webhook with 2 KB of JSON. It needs no Pydantic."""

from typing import Any

Webhook = dict[str, Any]


def _describe_user(number: int) -> dict[str, Any]:
    login = f'user{number}'
    return {'login': login, 'id': 1000 + number, 'url': f'/users/{login}', 'admin': False}


WEBHOOK: Webhook = {
    'action': 'opened',
    'number': 17,
    'sender': _describe_user(0),
    'score': 0.5,
    'closed': None,
    'body': 'Grüße. ' * 20,
    'labels': [
        {'id': number, 'name': f'label-{number}', 'colour': 'ff0000', 'default': True}
        for number in range(4)
    ],
    'commits': [
        {
            'sha': 'ab' * 20,
            'message': 'Fix the thing',
            'author': _describe_user(number),
            'added': ['a.py', 'b.py'],
            'size': number,
        }
        for number in range(7)
    ],
}
