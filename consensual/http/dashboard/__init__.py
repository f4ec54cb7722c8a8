"""The web page of a cluster, which every member serves.

The page only reads. A browser asks only the member that serves the page; this member collects what
the others report about themselves. The demo's page also uses the files in the folder `shared`.
"""

from consensual.http.dashboard.routes import Dashboard

__all__ = ['Dashboard']
