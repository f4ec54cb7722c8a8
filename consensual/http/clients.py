"""Earlier name of `consensual.http.client.server`; see `consensual._compat`."""

from consensual._compat import load_lazily

__getattr__, __dir__ = load_lazily(__name__, {})
