"""Keeps an edit of the application from changing the effect of commands that were already applied.

**A node whose source has changed serves only once a digest confirms its replay.** With the same
files and the same minor version of Python, a start checks nothing. If the commands use dates, new
time zone data counts as a changed source in which no command was edited.

    the command was first applied           the digest comes from
    before the node's own clean stop        that stop
    later, but before this start            a *witness*: the longest-running voter that serves
    just now, and it was edited             a witness with another source; once for each command

If all voters were killed, there is no digest. The node then replays only unedited commands.

A node that is refused has stored only log entries, so the previous version starts as before.

    `source_files`     parses the application's files
    `fingerprints`     hashes what each command reaches in them
    `zone_data`        hashes the host's time zone data
    `provenance`       the record of which source has applied a node's log, and of its clean stop
    `clean_stop`       records the state at a clean stop, and compares the replay with it
    `witnesses`        asks the other voters for their sources and digests
    `check`            holds back results, and decides
    `inactive_writes`  handles the edit that no digest shows: a write to an inactive attribute
    `refusals`         the texts for operators
"""
