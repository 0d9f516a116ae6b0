"""A change data capture reader that uses python-mysql-replication.

Usage: binlog_reader.py mariadb|mysql POSITION HOST:PORT...

It prints the row changes of each committed transaction after POSITION, which is a GTID set. After
an error it continues at the next address. It decodes all tables, including those that sempre writes.
"""

import itertools
import sys
import time

import pymysql
from pymysqlreplication import BinLogStreamReader
from pymysqlreplication.event import GtidEvent, MariadbGtidEvent, QueryEvent, XidEvent
from pymysqlreplication.gtid import Gtid, GtidSet
from pymysqlreplication.row_event import RowsEvent

engine, position, *addresses = sys.argv[1:]


def transactions(stream):
    """Yields the GTID and the row changes of each complete transaction."""
    gtid, changes = None, []
    for event in stream:
        if isinstance(event, (GtidEvent, MariadbGtidEvent)):
            gtid, changes = event.gtid, []
        elif isinstance(event, RowsEvent):
            name = f"{event.schema}.{event.table} {type(event).__name__}"
            changes += [f"{name} {row}" for row in event.rows]
        elif isinstance(event, XidEvent) or (isinstance(event, QueryEvent) and is_last(event.query)):
            yield gtid, changes


def is_last(statement):
    return not statement.upper().startswith(("BEGIN", "SAVEPOINT"))


for address in itertools.cycle(addresses):
    host, port = address.split(":")
    stream = BinLogStreamReader(
        {"host": host, "port": int(port), "user": "tools", "password": "x"},
        server_id=4_000_000,
        is_mariadb=engine == "mariadb",
        auto_position=position,
        blocking=True,
        enable_logging=False,
    )
    try:
        for gtid, changes in transactions(stream):
            for change in changes:
                print(change, flush=True)
            position = gtid if engine == "mariadb" else str(GtidSet(position) + Gtid(gtid))
            # The library reconnects once by itself, and starts at this position.
            stream.auto_position = position
    except pymysql.Error as error:
        print(f"{address} after {position}: {error}", file=sys.stderr)
        time.sleep(0.2)
