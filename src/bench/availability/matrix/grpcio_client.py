"""Runs one job of the workload matrix with grpcio. load.rs describes the arguments and the output.

Messages are encoded by hand, so that grpcio is the only dependency.
"""

import asyncio
import collections
import json
import os
import sys
import time

import grpc

# Pause after a failed call, so that a server which rejects calls is not flooded.
ERROR_PAUSE_SECONDS = 0.05
# Field numbers of WatchResponse, and of RangeResponse.
WATCH_ID, CREATED, CANCELED, COMPACT_REVISION, CANCEL_REASON, EVENTS = 2, 3, 4, 5, 6, 11
KVS = 2


def encode(*values):
    """A message whose fields 1, 2 and so on are these byte strings."""
    message = bytearray()
    for number, value in enumerate(values, 1):
        message.append(number << 3 | 2)
        length = len(value)
        while length > 127:
            message.append(length & 127 | 128)
            length >>= 7
        message.append(length)
        message += value
    return bytes(message)


def fields(message):
    """Yields the number and value of each field. Numbers must be below 16."""
    at, view = 0, memoryview(message)
    while at < len(message):
        tag, value, shift = message[at], 0, 0
        while True:
            at += 1
            value |= (message[at] & 127) << shift
            shift += 7
            if message[at] < 128:
                break
        at += 1
        if tag & 7 == 2:
            value, at = view[at : at + value], at + value
        yield tag >> 3, value


class Run:
    def __init__(self, channel, job):
        self.job = job
        self.put = channel.unary_unary("/etcdserverpb.KV/Put")
        self.range = channel.unary_unary("/etcdserverpb.KV/Range")
        self.watch = channel.stream_stream("/etcdserverpb.Watch/Watch")
        self.began = None
        self.completed = 0
        self.errors = collections.Counter()
        # The events of each live watcher, by stream and watch ID.
        self.events = {}
        self.to_create = 0
        self.all_created = asyncio.Event()

    def begin(self):
        print("ready", flush=True)
        self.began = time.monotonic()

    def elapsed(self):
        return time.monotonic() - self.began

    def count_error(self, error):
        self.errors[f"{error.code().name}: {error.details()}"] += 1

    async def call(self, method, request):
        try:
            response = await method(request, timeout=self.job["timeout"])
        except grpc.aio.AioRpcError as error:
            self.count_error(error)
            await asyncio.sleep(ERROR_PAUSE_SECONDS)
            return
        if method is self.range and sum(n == KVS for n, _ in fields(response)) != self.job["keys"]:
            self.errors["a list is incomplete"] += 1
        else:
            self.completed += 1

    async def repeat(self, method, requests):
        """Keeps each request in flight until the time is up."""

        async def worker(request):
            while self.elapsed() < self.job["seconds"]:
                await self.call(method, request)

        self.begin()
        await asyncio.gather(*map(worker, requests))

    async def puts(self):
        value = b"v" * self.job["value_bytes"]
        keys = (b"bulk/%d" % number for number in range(self.job["calls"]))
        await self.repeat(self.put, [encode(key, value) for key in keys])

    async def lists(self):
        await self.repeat(self.range, [encode(b"data/", b"data0")] * self.job["calls"])

    async def bursts(self):
        large, every = b"v" * self.job["value_bytes"], self.job["large_every"]
        requests = [
            encode(b"burst/%d" % number, b"v" if number % every else large)
            for number in range(self.job["calls"])
        ]
        self.begin()
        while self.elapsed() < self.job["seconds"]:
            await asyncio.gather(*(self.call(self.put, request) for request in requests))

    async def watches(self):
        self.to_create = self.job["streams"] * self.job["watchers"]
        # The event loop has only weak references to tasks.
        self.streams = [asyncio.create_task(self.stream(n)) for n in range(self.job["streams"])]
        try:
            await asyncio.wait_for(self.all_created.wait(), self.job["timeout"])
        except asyncio.TimeoutError:
            self.errors["a watcher was not created in time"] += self.to_create
        self.begin()
        await asyncio.sleep(self.job["seconds"])

    async def stream(self, stream):
        async def requests():
            for _ in range(self.job["watchers"]):
                yield encode(encode(b"watched"))
            # The request stream stays open, as that of a client library does.
            await asyncio.Future()

        try:
            async for response in self.watch(requests()):
                self.on_watch_response(stream, response)
            self.errors["a watch stream has ended"] += 1
        except grpc.aio.AioRpcError as error:
            self.count_error(error)
        self.events = {key: count for key, count in self.events.items() if key[0] != stream}

    def on_watch_response(self, stream, response):
        found, events = {}, 0
        for number, value in fields(response):
            found[number] = value
            events += number == EVENTS
        watcher = stream, found.get(WATCH_ID, 0)
        if CREATED in found:
            self.events[watcher] = 0
            self.to_create -= 1
            if self.to_create == 0:
                self.all_created.set()
        if CANCELED in found:
            reason = bytes(found.get(CANCEL_REASON, b"")).decode()
            self.errors["watcher: " + ("compacted" if COMPACT_REVISION in found else reason)] += 1
            self.events.pop(watcher, None)
        elif events:
            self.events[watcher] += events
            self.completed += events


async def main():
    endpoint, job = sys.argv[1], json.loads(sys.argv[2])
    options = [("grpc.enable_http_proxy", 0), ("grpc.max_receive_message_length", -1)]
    run = Run(grpc.aio.insecure_channel(endpoint, options), job)
    await run.range(encode(b"absent"), timeout=job["timeout"])
    await getattr(run, job["kind"])()
    results = {
        "completed": run.completed,
        "seconds": run.elapsed(),
        "errors": run.errors,
        "events": list(run.events.values()),
    }
    print(json.dumps(results), flush=True)
    # Closing the channel would wait for the open streams.
    os._exit(0)


asyncio.run(main())
