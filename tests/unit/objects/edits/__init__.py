"""A node whose source has changed serves only once a digest confirms its replay."""
