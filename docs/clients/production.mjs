// npm install etcd3
//
// A worker that registers itself under a lease, and follows the keys under /config/.
// Set ENDPOINTS (https URLs, separated by commas), CA_FILE, APP_USER and APP_PASSWORD.
// The URLs need host names: gRPC sends the host as the TLS server name, and Node.js refuses an IP address there.
import { readFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { Etcd3 } from 'etcd3';

const PREFIX = '/config/';
const { ENDPOINTS, CA_FILE, APP_USER, APP_PASSWORD } = process.env;

function connect() {
  return new Etcd3({
    hosts: ENDPOINTS.split(','),
    credentials: { rootCertificate: readFileSync(CA_FILE) },
    auth: { username: APP_USER, password: APP_PASSWORD },
    defaultCallOptions: (call) => (call.isStream ? {} : { deadline: Date.now() + 5000 }),
    // Pings detect a member that vanishes without closing its connection.
    grpcOptions: { 'grpc.keepalive_time_ms': 10000, 'grpc.keepalive_timeout_ms': 5000 },
  });
}

// The library renews the lease. The key is deleted at most 30 seconds after this process dies.
const leaseClient = connect();
const lease = leaseClient.lease(30);
// Renewals never replace a token that has become invalid, but a read does.
lease.on('keepaliveFailed', () => leaseClient.get('/workers/node').exec().catch(() => {}));
lease.on('lost', (error) => {
  console.error('the lease is lost:', error.message);
  process.exit(1);
});
await lease.put('/workers/node').value('alive');

let next = 0; // The first revision that was not seen. 0: all keys must be read.

async function load(client) {
  const { header, kvs } = await client.getAll().prefix(PREFIX).exec();
  kvs.forEach((kv) => console.log(`PUT ${kv.key} ${kv.value}`));
  next = Number(header.revision) + 1;
}

// Prints changes until the watch fails.
function watch(client) {
  const watcher = client.watch().prefix(PREFIX).startRevision(next).watcher();
  watcher.on('data', ({ events }) => {
    for (const { type, kv } of events) {
      console.log(`${type.toUpperCase()} ${kv.key} ${kv.value}`);
      next = Number(kv.mod_revision) + 1;
    }
  });
  return new Promise((_, reject) => {
    watcher.on('disconnected', (error) => {
      watcher.cancel();
      reject(error);
    });
    // The server has canceled the watch, as it does if the revision is compacted.
    watcher.on('error', (error) => {
      if (!error.message.includes('invalid auth token')) next = 0;
      reject(error);
    });
  });
}

// Each attempt has a new client. The library's own reconnection reuses a token that may have
// become invalid, and can skip events if the watch was still catching up.
for (;;) {
  const client = connect();
  try {
    if (next === 0) await load(client);
    await watch(client);
  } catch (error) {
    console.error('retrying:', error.message);
  }
  client.close();
  await sleep(500);
}
