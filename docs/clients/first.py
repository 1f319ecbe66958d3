# pip install etcd3gw
import os
from etcd3gw import Etcd3Client

host, port = os.environ.get("ENDPOINT", "127.0.0.1:2379").split(":")
client = Etcd3Client(host=host, port=int(port))

client.put("greeting", "hello")
print(client.get("greeting")[0].decode())

events, cancel = client.watch("greeting")
client.put("greeting", "hello again")
print("event:", next(events)["kv"]["value"].decode())
cancel()
