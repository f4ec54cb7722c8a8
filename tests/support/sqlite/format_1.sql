PRAGMA journal_mode = WAL;
PRAGMA application_id = 0x636E736C;
PRAGMA user_version = 1;
BEGIN TRANSACTION;
CREATE TABLE log (
        idx INTEGER PRIMARY KEY,
        term INTEGER NOT NULL,
        time REAL NOT NULL,       -- seconds of the cluster's clock
        kind TEXT NOT NULL,       -- command, noop, session, configuration
        session INTEGER,          -- this and the next three: of commands only
        sequence INTEGER,
        lowest INTEGER,
        action TEXT,
        parameters TEXT,          -- JSON; of a command: the caller's parameters
        checksum INTEGER NOT NULL
    );
INSERT INTO "log" VALUES(4,5,1.25,'noop',NULL,NULL,NULL,NULL,NULL,2567116654);
INSERT INTO "log" VALUES(5,6,2.5,'session',NULL,NULL,NULL,NULL,'{"opener":"opener"}',2481035318);
INSERT INTO "log" VALUES(6,6,3.0,'configuration',NULL,NULL,NULL,NULL,'{"voters":[{"id":"alice:1","url":"http://alice:1","incarnation":"incarnation of alice"}],"outgoing":[],"learners":[],"request":"request","failure":""}',2984426570);
INSERT INTO "log" VALUES(7,7,4.75,'command',5,1,1,'add','{"amount": 40}',2201988361);
INSERT INTO "log" VALUES(8,7,5.0,'command',5,2,1,'add','{"amount": 2}',2990742839);
CREATE TABLE meta (
        name TEXT PRIMARY KEY,
        value TEXT NOT NULL,
        checksum INTEGER NOT NULL
    );
INSERT INTO "meta" VALUES('format','1',3422067898);
INSERT INTO "meta" VALUES('created_by','consensual 0.3.0-alpha',17754262);
INSERT INTO "meta" VALUES('wal','included 6099364148ee233f',4104877987);
CREATE TABLE node (           -- one row: the hard state
        id INTEGER PRIMARY KEY CHECK (id = 1),
        incarnation TEXT NOT NULL,
        cluster_id TEXT NOT NULL,
        is_attached INTEGER NOT NULL,  -- 1: a member; 2: out of date, waits for re-admission
        current_term INTEGER NOT NULL,
        voted_for TEXT NOT NULL,
        voted_incarnation TEXT NOT NULL,
        node_id TEXT NOT NULL,    -- the node that these data belong to
        first_index INTEGER NOT NULL,  -- entries before it were compacted away
        checksum INTEGER NOT NULL
    );
INSERT INTO "node" VALUES(1,'incarnation','cluster',1,7,'alice:1','incarnation of alice','bob:1',4,2968261952);
CREATE TABLE piece (          -- data of the snapshot, and of the next one
        id INTEGER PRIMARY KEY,
        data BLOB NOT NULL,       -- state machine and client sessions
        checksum INTEGER NOT NULL
    );
INSERT INTO "piece" VALUES(1,X'746865207374617465206D616368696E65',2746811604);
CREATE TABLE snapshot (       -- at most one row
        id INTEGER PRIMARY KEY CHECK (id = 1),
        idx INTEGER NOT NULL,     -- of the last entry that it covers
        term INTEGER NOT NULL,
        time REAL NOT NULL,
        configuration_index INTEGER NOT NULL,
        configuration_term INTEGER NOT NULL,
        configuration TEXT NOT NULL,  -- JSON, as in the log
        size INTEGER NOT NULL,    -- bytes of its data in all pieces
        first_piece INTEGER NOT NULL,
        pieces INTEGER NOT NULL,  -- number of pieces
        checksum INTEGER NOT NULL
    );
INSERT INTO "snapshot" VALUES(1,3,5,0.5,2,5,'{"voters":[{"id":"alice:1","url":"http://alice:1","incarnation":"incarnation of alice"}],"outgoing":[],"learners":[],"request":"request","failure":""}',17,1,1,3529309151);
COMMIT;
