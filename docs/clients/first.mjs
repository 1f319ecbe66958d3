// npm install etcd3
import { Etcd3 } from 'etcd3';

const client = new Etcd3({ hosts: process.env.ENDPOINT ?? '127.0.0.1:2379' });

await client.put('greeting').value('hello');
console.log(await client.get('greeting').string());

const watcher = await client.watch().key('greeting').create();
const event = new Promise((resolve) => watcher.once('put', resolve));
await client.put('greeting').value('hello again');
console.log('event:', (await event).value.toString());
await watcher.cancel();
client.close();
