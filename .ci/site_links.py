"""A Markdown extension that turns paths such as `examples/counter.py` into links on the site.

In the repository, a reader can open such a file. The site has only `docs/`, so the links lead to
the page that shows these files: see `show_examples` in `site_macros.py`.
"""

import posixpath
import re
from xml.etree.ElementTree import Element, SubElement

from markdown import Extension, Markdown
from markdown.treeprocessors import Treeprocessor
from zensical.extensions.context import ContextPreprocessor

PAGE = 'project/examples.md'
PATH = re.compile(r'(?:examples|deploy)/[\w./]*\w')
WITHOUT_LINKS = {'a', 'pre', 'h1', 'h2', 'h3', 'h4', 'h5', 'h6'}

PRIORITY = 15
"""After `inline` (20), which creates the `code` elements, and before Zensical adjusts the links."""


class PathLinker(Treeprocessor):
    """Wraps each `code` element that contains only a path in a link."""

    def run(self, root: Element) -> None:
        """Add the links to one page."""
        folder = posixpath.dirname(ContextPreprocessor.from_markdown(self.md).page.path)
        self._link_paths(root, posixpath.relpath(f'/{PAGE}', f'/{folder}'))

    def _link_paths(self, parent: Element, page: str) -> None:
        for child in parent:
            if child.tag == 'code' and PATH.fullmatch(path := child.text or ''):
                child.tag, child.text = 'a', None
                child.set('href', f'{page}#{path}')
                SubElement(child, 'code').text = path
            elif child.tag not in WITHOUT_LINKS:
                self._link_paths(child, page)


class PathLinks(Extension):
    """The extension that `zensical.toml` names."""

    def extendMarkdown(self, md: Markdown) -> None:  # noqa: N802 - the name is Markdown's
        """Register the processor."""
        md.treeprocessors.register(PathLinker(md), 'path_links', PRIORITY)
