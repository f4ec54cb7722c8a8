"""The four ways in which nodes compare themselves. They find wrong states that Raft cannot notice.

    question                            works also                     module
    Do all members have one state?      with a voter down              `verification`
    Has a command had another outcome?  for a state of any size        `divergence`
    Has a replay changed what fails?    on one node, or on all alike   `divergence`
    May this state become final?        only if all voters answer      `agreed_snapshots`

The applier keeps what the second and the third compare, because that changes with each command;
see `apply.checksums` and `apply.failures`. `digest` computes the digest of a state. `agreement` and
`snapshot_proposals` belong to the fourth check.

The checks use *markers*: log entries that call no handler. `CommandRequests.add_marker` sends one,
and each member gets it in `Component.marker_reached`. The sixth one, `@consensual.downtime`, comes
from the core, and belongs to no check.

    @verify                                     `verification`
    @outcomes, @right state                     `divergence`
    @consensual.capture, @consensual.digest     `agreement`

What a node may do in each kind of doubt:

                                                    serve   snapshot,   agree      agree
                                                    calls   backup      by hand    automatically
    *suspect*: the log has called its state wrong   no      no          no         no
    a command is *lost*: it had succeeded           yes     no          no         no
    a voter's replay misses the agreed state        yes     no          no         no
    a command is *revived*: it had failed           yes     yes         yes        no
    a failure is *doubted*, or awaits its proof     yes     yes         yes        no
    a replay has had other results                  yes     yes         yes        no
"""
