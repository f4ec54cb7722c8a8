"""All mutants that the simulator or a test kills.

MUTANTS: the simulator kills each of them within a stated number of seeds.
TESTED: a test kills them, and the simulator is not tried.

For mutants that the simulator cannot kill, with the reasons, see `survivors`.
"""

from tests.mutants.access import ACCESS
from tests.mutants.backups import BACKED_UP
from tests.mutants.batches import BATCHES
from tests.mutants.compaction import SENDING, TAKING
from tests.mutants.elections import DURABLE, ELECTIONS
from tests.mutants.files import FILES
from tests.mutants.founding import FOUNDED
from tests.mutants.installing import INSTALLING, RESTORING
from tests.mutants.limits import LIMITS
from tests.mutants.logs import LOGS
from tests.mutants.lost import LOST, NOTICED
from tests.mutants.members import MEMBERS
from tests.mutants.outcomes import OUTCOMES
from tests.mutants.programs import IN_USE
from tests.mutants.retention import RETAINED
from tests.mutants.services import SERVICES
from tests.mutants.slow_links import SLOW_LINKS
from tests.mutants.snapshots import COMPACTED

MUTANTS = (*ELECTIONS, *DURABLE, *LOGS, *MEMBERS, *SERVICES, *COMPACTED, *NOTICED)
TESTED = (
    *TAKING,
    *SENDING,
    *INSTALLING,
    *RESTORING,
    *LOST,
    *OUTCOMES,
    *ACCESS,
    *LIMITS,
    *FILES,
    *FOUNDED,
    *BACKED_UP,
    *SLOW_LINKS,
    *IN_USE,
    *RETAINED,
    *BATCHES,
)
