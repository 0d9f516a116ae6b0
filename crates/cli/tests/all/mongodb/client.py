"""PyMongo with default settings, for the tests of MongoDB clusters.

client.py eval URI EXPRESSION   prints the value as JSON
client.py insert URI            inserts each number of its input, and prints a line after each
client.py load URI              writes until its input ends, then prints what it saw as JSON
"""

import sys
import threading
import time
import uuid

import pymongo
from bson import json_util

KEY_NOT_FOUND = 211
FAILURES = []


class FailureLog(pymongo.monitoring.CommandListener):
    """Keeps the failed attempts, which the driver's retries hide."""

    def started(self, event):
        pass

    def succeeded(self, event):
        pass

    def failed(self, event):
        FAILURES.append(f"{time.time() % 60:.3f} {event.command_name} {event.failure.get('errmsg')}")


def load(client):
    run = uuid.uuid4().hex
    rows, counters = client.app.rows, client.app.counters
    counters.insert_many([{"_id": f"{run}-{name}", "n": 0} for name in ("plain", "in_transaction")])
    stop = threading.Event()
    acknowledged, streamed, errors, stalls = [], [], [], [0.0]
    counts = {"plain": 0, "in_transaction": 0}

    def insert(key):
        rows.insert_one({"_id": key, "run": run})
        acknowledged.append(key)

    def increment(_key):
        counters.update_one({"_id": f"{run}-plain"}, {"$inc": {"n": 1}})
        counts["plain"] += 1

    def transact(key):
        def body(session):
            rows.insert_one({"_id": key, "run": run}, session=session)
            counters.update_one({"_id": f"{run}-in_transaction"}, {"$inc": {"n": 1}}, session=session)

        with client.start_session() as session:
            session.with_transaction(body)
        acknowledged.append(key)
        counts["in_transaction"] += 1

    def repeat(operation):
        while not stop.wait(0.02):
            began = time.monotonic()
            try:
                operation(uuid.uuid4().hex)
            except pymongo.errors.PyMongoError as error:
                at = time.strftime("%T", time.gmtime())
                errors.append(f"{operation.__name__} at {at}: {error!r}, after {FAILURES[-6:]}")
            stalls.append(time.monotonic() - began)

    def open_stream(resume_after=None):
        return rows.watch([{"$match": {"fullDocument.run": run}}], resume_after=resume_after)

    def watch(stream):
        try:
            for change in stream:
                if change["documentKey"]["_id"] == run:
                    return
                streamed.append(change["documentKey"]["_id"])
        except pymongo.errors.PyMongoError as error:
            # Without a router, the stream waits for its server to restart, and can reach it before
            # it has read its signing keys. The manual tells applications to resume the stream then.
            if client.options.replica_set_name and getattr(error, "code", None) == KEY_NOT_FOUND:
                watch(open_stream(stream.resume_token))
            else:
                errors.append(f"watch: {error!r}")

    # The collection must exist before a transaction writes to it.
    rows.insert_one({})
    watcher = threading.Thread(target=watch, args=(open_stream(),), daemon=True)
    writers = [threading.Thread(target=repeat, args=(op,)) for op in (insert, increment, transact)]
    for thread in [watcher, *writers]:
        thread.start()
    while not acknowledged and not errors:
        time.sleep(0.01)
    print("writing", flush=True)
    sys.stdin.read()
    stop.set()
    for thread in writers:
        thread.join()
    rows.insert_one({"_id": run, "run": run})
    watcher.join(60)
    stored = {row["_id"] for row in rows.find({"run": run})}
    excess = {name: counters.find_one(f"{run}-{name}")["n"] - n for name, n in counts.items()}
    return {
        "acknowledged": len(acknowledged),
        "errors": errors,
        "lost": len(set(acknowledged) - stored),
        "counter_excess": list(excess.values()),
        "stream_is_exact": sorted(streamed) == sorted(acknowledged),
        "stall_ms": round(max(stalls) * 1000),
    }


def insert_numbers(client):
    for line in sys.stdin:
        client.app.w.insert_one({"_id": int(line)})
        print("acknowledged", flush=True)


def main():
    with pymongo.MongoClient(sys.argv[2], event_listeners=[FailureLog()]) as client:
        names = {"client": client, "admin": client.admin, "app": client.app, "pymongo": pymongo}
        try:
            run = {"load": load, "insert": insert_numbers, "eval": lambda _: eval(sys.argv[3], names)}
            result = run[sys.argv[1]](client)
        except pymongo.errors.PyMongoError as error:
            # A test can name the exception or any of its base classes.
            sys.exit(f"{[kind.__name__ for kind in type(error).mro()]}: {error}")
        print(json_util.dumps(result))


if __name__ == "__main__":
    main()
