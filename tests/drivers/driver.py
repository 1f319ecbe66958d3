"""Drives etcd3gw for tests/it/clients/client_scenario.rs, which describes the commands."""
import os, sys, threading
from etcd3gw import Etcd3Client

host, port = os.environ["ENDPOINT"].split(":")
client = Etcd3Client(host=host, port=int(port))
output, revoked = threading.Lock(), threading.Event()


def say(*words):
    with output:
        print(*words, flush=True)


def watch(prefix, revision):
    for event in client.watch_prefix(prefix, start_revision=revision)[0]:
        kv = event["kv"]
        say(kv["mod_revision"], event.get("type", "PUT"), kv["key"].decode(), len(kv.get("value", b"")))


def renew(lease):
    while not revoked.wait(0.5):
        lease.refresh()


for line in sys.stdin:
    match line.split():
        case ["put", key, size]:
            client.put(key, "v" * int(size))
            say("done")
        case ["get", key]:
            say(len(client.get(key)[0]))
        case ["delete", prefix]:
            client.delete_prefix(prefix)
            say("done")
        case ["compact", revision]:
            client.post(client.get_url("/kv/compaction"), json={"revision": revision})
            say("done")
        case ["lease", key, ttl]:
            lease = client.lease(int(ttl))
            client.put(key, "", lease=lease)
            threading.Thread(target=renew, args=[lease], daemon=True).start()
            say("done")
        case ["revoke"]:
            revoked.set()
            lease.revoke()
            say("done")
        case ["watch", prefix, revision]:
            threading.Thread(target=watch, args=[prefix, int(revision)], daemon=True).start()
