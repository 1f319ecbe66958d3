// Drives the npm package etcd3 for tests/it/clients/client_scenario.rs, which describes the commands.
import { createRequire } from 'node:module';
import { createInterface } from 'node:readline';

// Unlike an import, this looks in NODE_PATH.
const { Etcd3 } = createRequire(import.meta.url)('etcd3');
const client = new Etcd3({ hosts: process.env.ENDPOINT });
let lease;

function watch(prefix, revision) {
  const watcher = client.watch().prefix(prefix).startRevision(revision).watcher();
  const report = (kind) => (kv) => console.log(kv.mod_revision, kind, kv.key.toString(), String(kv.value.length));
  watcher.on('put', report('PUT')).on('delete', report('DELETE'));
  // The library reports that the server has cancelled the watch, without the compacted revision.
  watcher.on('error', (error) => console.log(error.message.includes('Watcher canceled') ? 'compacted' : error.message));
}

const commands = {
  put: (key, size) => client.put(key).value('v'.repeat(size)),
  delete: (prefix) => client.delete().prefix(prefix),
  compact: (revision) => client.kv.compact({ revision }),
  lease: (key, ttl) => (lease = client.lease(Number(ttl))).put(key).value(''),
  revoke: () => lease.revoke(),
};

for await (const line of createInterface({ input: process.stdin })) {
  const [name, ...words] = line.split(' ');
  if (name === 'watch') {
    watch(...words);
  } else if (name === 'get') {
    console.log(String((await client.get(words[0]).buffer()).length));
  } else {
    await commands[name](...words);
    console.log('done');
  }
}
