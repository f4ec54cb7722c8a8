"""A Markdown extension that marks each flag in inline code, such as `--tls-key`, with a span.

A browser may break a line after any hyphen. `docs/styles/tables.css` forbids that in these spans.
"""

import re
from xml.etree.ElementTree import Element, SubElement

from markdown import Extension, Markdown
from markdown.treeprocessors import Treeprocessor
from markdown.util import AtomicString

FLAG = re.compile(r'(?<![\w-])(--?[a-z][\w-]*)')

PRIORITY = 14
"""After `inline` (20), which creates the `code` elements, and after `site_links` (15)."""


class FlagMarker(Treeprocessor):
    """Wraps the flags in each `code` element outside of code blocks."""

    def run(self, root: Element) -> None:
        """Mark the flags below an element."""
        for child in root:
            if child.tag == 'code' and child.text and not len(child):
                first, *rest = map(AtomicString, FLAG.split(child.text))
                child.text = first
                for flag, tail in zip(rest[::2], rest[1::2], strict=True):
                    span = SubElement(child, 'span', {'class': 'flag'})
                    span.text = flag
                    span.tail = tail
            elif child.tag != 'pre':
                self.run(child)


class WholeFlags(Extension):
    """The extension that `zensical.toml` names."""

    def extendMarkdown(self, md: Markdown) -> None:  # noqa: N802 - the name is Markdown's
        """Register the processor."""
        md.treeprocessors.register(FlagMarker(md), 'whole_flags', PRIORITY)
