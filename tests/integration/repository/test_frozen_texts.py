"""Messages that are stored or parsed keep their words. `frozen_texts.py` has the reasons."""

import pytest

from tests.integration.repository.frozen_texts import find_messages, find_unlisted, read_list


@pytest.fixture(scope='module')
def messages():
    return find_messages()


def test_frozen_text_is_still_in_the_package(messages):
    """It may have moved to another module."""
    present = {text for texts in messages.values() for text in texts}
    frozen = [text for texts in read_list()['frozen'].values() for text in texts]
    assert [text for text in frozen if text not in present] == []


def test_phrase_that_code_looks_for_is_still_in_its_module(messages):
    missing = [
        (path, phrase)
        for path, phrases in read_list()['phrases'].items()
        for phrase in phrases
        if not any(phrase in text for text in messages[path])
    ]
    assert missing == []


def test_each_text_that_may_be_stored_or_parsed_is_listed(messages):
    """To add new ones, run `python -m tests.integration.repository.frozen_texts`."""
    assert find_unlisted(messages, read_list()) == {}
