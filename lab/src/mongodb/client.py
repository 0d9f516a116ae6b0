"""The lab's MongoDB client, which uses PyMongo as an application would.

Both modes print one JSON object per line, and end when their standard input is closed.

write     runs the writers, and prints the stored rows at the end
commands  runs one database command for each line of input
"""

import argparse
import json
import sys
import threading
import time
from dataclasses import dataclass
from typing import Any

from pymongo import MongoClient
from pymongo.client_session import ClientSession
from pymongo.collection import Collection
from pymongo.errors import PyMongoError

Document = dict[str, Any]

# The pause after a failed write, so that a persistent error does not fill the pipe.
ERROR_PAUSE_S = 0.02
# A member that takes longer to accept a connection counts as unreachable.
CONNECT_TIMEOUT_MS = 2_000
# Longer than a step-down may wait for a secondary.
COMMAND_TIMEOUT_MS = 20_000


def emit(**fields: object) -> None:
    print(json.dumps(fields, default=str), flush=True)


def describe(error: PyMongoError) -> str:
    return f"{type(error).__name__}: {error}"[:200]


@dataclass(frozen=True)
class Options:
    writers: int
    period_s: float
    think_s: float
    transactions: bool


class Workload:
    """Writers that number their writes. A document counts how often its write was applied."""

    def __init__(self, collection: Collection[Document], options: Options) -> None:
        self.collection = collection
        self.options = options
        self.lock = threading.Lock()
        self.stopped = False

    def report(self, event: str, **fields: object) -> None:
        with self.lock:
            if not self.stopped:
                emit(event=event, **fields)

    def stop(self) -> None:
        """A write that is still in progress is not reported, so it may or may not be stored."""
        with self.lock:
            self.stopped = True

    def increment(self, writer: int, number: int, session: ClientSession | None) -> None:
        # Unlike an insert, which the unique index protects, this shows a second execution.
        self.collection.update_one(
            {"_id": f"{writer}-{number}"},
            {"$set": {"writer": writer, "number": number}, "$inc": {"copies": 1}},
            upsert=True,
            session=session,
        )

    def increment_in_transaction(self, writer: int, number: int) -> None:
        attempts = 0

        def body(session: ClientSession) -> None:
            nonlocal attempts
            attempts += 1
            if attempts > 1:
                self.report("retried", writer=writer)
            self.increment(writer, number, session)
            time.sleep(self.options.think_s)

        with self.collection.database.client.start_session() as session:
            session.with_transaction(body)

    def run_writer(self, writer: int) -> None:
        number = 0
        while not self.stopped:
            number += 1
            sent = time.monotonic()
            try:
                if self.options.transactions or writer % 2 == 1:
                    self.increment_in_transaction(writer, number)
                else:
                    self.increment(writer, number, None)
            except PyMongoError as error:
                self.report("failed", writer=writer, text=describe(error))
                time.sleep(ERROR_PAUSE_S)
            else:
                acked = time.monotonic()
                self.report("acked", writer=writer, number=number, sent_s=sent, acked_s=acked)
                time.sleep(self.options.period_s)

    def stored_rows(self) -> list[tuple[int, int]]:
        """The writer and number of each write, once for each time that it was applied."""
        documents = self.collection.find()
        return [(d["writer"], d["number"]) for d in documents for _ in range(d["copies"])]


def write(uri: str, name: str, options: Options) -> None:
    client: MongoClient[Document] = MongoClient(uri, w="majority")
    workload = Workload(client.get_default_database().create_collection(name), options)
    for writer in range(options.writers):
        threading.Thread(target=workload.run_writer, args=(writer,), daemon=True).start()
    sys.stdin.read()
    workload.stop()
    emit(event="stored", rows=workload.stored_rows())


def run_commands() -> None:
    clients: dict[str, MongoClient[Document]] = {}
    for line in sys.stdin:
        request = json.loads(line)
        uri = request["uri"]
        if uri not in clients:
            # 0 is no limit. The time of a checksum grows with the data.
            limit_ms = 0 if "appName=checksums" in uri else COMMAND_TIMEOUT_MS
            clients[uri] = MongoClient(
                uri,
                connectTimeoutMS=CONNECT_TIMEOUT_MS,
                serverSelectionTimeoutMS=CONNECT_TIMEOUT_MS,
                socketTimeoutMS=limit_ms,
            )
        database = clients[uri][request["database"]]
        try:
            emit(Ok=database.command(request["name"], request["value"], **request["fields"]))
        except PyMongoError as error:
            emit(Err=describe(error))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    modes = parser.add_subparsers(dest="mode", required=True)
    modes.add_parser("commands")
    writing = modes.add_parser("write")
    writing.add_argument("uri")
    writing.add_argument("collection")
    writing.add_argument("--writers", type=int, required=True)
    writing.add_argument("--period-s", type=float, required=True)
    writing.add_argument("--think-s", type=float, required=True)
    writing.add_argument("--transactions", action="store_true")
    given = parser.parse_args()
    if given.mode == "commands":
        run_commands()
    else:
        options = Options(given.writers, given.period_s, given.think_s, given.transactions)
        write(given.uri, given.collection, options)


if __name__ == "__main__":
    main()
