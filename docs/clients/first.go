// go mod init example && go get go.etcd.io/etcd/client/v3
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func main() {
	endpoint := os.Getenv("ENDPOINT")
	if endpoint == "" {
		endpoint = "127.0.0.1:2379"
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	ctx := context.Background()

	written, err := client.Put(ctx, "greeting", "hello")
	if err != nil {
		log.Fatal(err)
	}
	found, err := client.Get(ctx, "greeting")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(string(found.Kvs[0].Value))

	// Start at the revision after the first write, so that no event is missed if the watch is established late.
	changes := client.Watch(ctx, "greeting", clientv3.WithRev(written.Header.Revision+1))
	if _, err := client.Put(ctx, "greeting", "hello again"); err != nil {
		log.Fatal(err)
	}
	fmt.Println("event:", string((<-changes).Events[0].Kv.Value))
}
