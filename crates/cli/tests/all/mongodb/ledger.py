"""Writers that record every acknowledgement.

ledger.py URI   inserts into app.ledger until its input ends, then prints its writes as JSON
"""

import json
import sys
import threading
import time

import pymongo


def now_ms():
    return time.time_ns() // 1_000_000


def write(client, stop, name, writes):
    with client.start_session() as session:
        while not stop.wait(0.02):
            entry = {"id": f"{name}-{len(writes)}", "began_ms": now_ms()}
            try:
                client.app.ledger.insert_one({"_id": entry["id"]}, session=session)
                stamp = session.operation_time
                entry["acknowledged"] = {"ms": now_ms(), "stamp": [stamp.time, stamp.inc]}
            except pymongo.errors.PyMongoError:
                pass  # The write may or may not have taken effect.
            writes.append(entry)


def main():
    stop, writers = threading.Event(), [[], [], []]
    with pymongo.MongoClient(sys.argv[1]) as client:
        arguments = [(client, stop, f"{now_ms()}-{n}", writes) for n, writes in enumerate(writers)]
        threads = [threading.Thread(target=write, args=each) for each in arguments]
        for thread in threads:
            thread.start()
        while not all(writers):
            time.sleep(0.01)
        print("writing", flush=True)
        sys.stdin.read()
        stop.set()
        for thread in threads:
            thread.join()
    print(json.dumps(writers))


if __name__ == "__main__":
    main()
