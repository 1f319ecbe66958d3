# pip install etcd3gw
#
# A worker that registers itself under a lease, and follows the keys under /config/.
# Set ENDPOINTS (https URLs, separated by commas), CA_FILE, APP_USER and APP_PASSWORD.
#
# etcd3gw has no login and no failover, and its watch ends silently if the connection breaks.
# So this program sends those requests itself, through the client's HTTP session.
import itertools
import json
import os
import sys
import threading
import time
from base64 import b64decode, b64encode
from urllib.parse import urlsplit

from etcd3gw import Etcd3Client, Lease
from etcd3gw.exceptions import Etcd3Exception
from requests import RequestException

# The end of a prefix's range is the prefix with its last byte incremented.
KEYS = {"key": b64encode(b"/config/").decode(), "range_end": b64encode(b"/config0").decode()}


def connect(endpoint):
    url = urlsplit(endpoint)
    client = Etcd3Client(url.hostname, url.port, "https", ca_cert=os.environ["CA_FILE"], timeout=5)
    client.session.trust_env = False  # REQUESTS_CA_BUNDLE would override ca_cert.
    login = {"name": os.environ["APP_USER"], "password": os.environ["APP_PASSWORD"]}
    token = client.post(client.get_url("/auth/authenticate"), json=login)["token"]
    client.session.headers["Authorization"] = token
    return client


def with_failover(work):
    """Calls work(client) with one member after the other, until it returns."""
    for endpoint in itertools.cycle(os.environ["ENDPOINTS"].split(",")):
        try:
            return work(connect(endpoint))
        except (Etcd3Exception, RequestException) as error:
            print(f"retrying: {endpoint}: {error!r}", file=sys.stderr)
            time.sleep(0.5)


def register(client):
    """Writes a key that is deleted at most 30 seconds after this process dies."""
    lease = client.lease(30)
    client.put("/workers/python", "alive", lease=lease)
    return lease.id


def renew(client):
    while Lease(lease_id, client).refresh() > 0:
        time.sleep(10)
    print("the lease has expired", file=sys.stderr)
    os._exit(1)


def show(kind, kv):
    print(kind, b64decode(kv["key"]).decode(), b64decode(kv.get("value", "")).decode(), flush=True)


def follow(client):
    global next_revision
    if next_revision is None:
        response = client.post(client.get_url("/kv/range"), json=KEYS)
        for kv in response.get("kvs", []):
            show("PUT", kv)
        next_revision = int(response["header"]["revision"]) + 1
    request = {"create_request": {**KEYS, "start_revision": next_revision}}
    # After a minute of silence the watch moves on, because its member may have vanished.
    url = client.get_url("/watch")
    with client.session.post(url, json=request, stream=True, timeout=(5, 60)) as stream:
        stream.raise_for_status()
        for line in filter(None, stream.iter_lines(chunk_size=None)):
            result = json.loads(line).get("result")
            if result and "compact_revision" in result:
                next_revision = None
            if not result or result.get("canceled"):
                raise Etcd3Exception(line.decode())
            for event in result.get("events", []):
                show(event.get("type", "PUT"), event["kv"])
                next_revision = int(event["kv"]["mod_revision"]) + 1
    raise Etcd3Exception("the watch has ended")


lease_id = with_failover(register)
threading.Thread(target=with_failover, args=[renew], daemon=True).start()
next_revision = None  # The first revision that was not seen. None: all keys must be read.
with_failover(follow)
