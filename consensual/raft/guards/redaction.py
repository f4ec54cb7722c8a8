"""Hides the secrets that a URL may contain, before it is shown."""

import re


def hide_credentials(text: str) -> str:
    """Redact possible secrets in URLs: `http://user:password@host?key=1` becomes `…@host?…`."""
    # The lookbehind tries each word once. Without it, a long word would take quadratic time.
    return re.sub(r'(?<!\S)[^\s@?]*[@?]\S*', _hide_in_word, text)


def _hide_in_word(match: re.Match[str]) -> str:
    word = match[0].rstrip('\'")]>,.:;?')
    punctuation = match[0][len(word) :]
    quote = word[0] if word.startswith(('"', "'")) else ''
    address, _, query = word.partition('?')
    if '@' in query:  # a password with a `?`, or a query with an `@`: either side may be secret
        return f'{quote}…{punctuation}'
    if '@' in address:
        address = f'{quote}…@{address.rpartition("@")[2]}'
    return f'{address}?…{punctuation}' if query else address + punctuation
