// go mod init example && go get go.etcd.io/etcd/client/v3
//
// A worker that registers itself under a lease, and follows the keys under /config/.
// Set ENDPOINTS (https URLs, separated by commas), CA_FILE, APP_USER and APP_PASSWORD.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	prefix  = "/config/"
	timeout = 5 * time.Second
)

func main() {
	ca, err := os.ReadFile(os.Getenv("CA_FILE"))
	check(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   strings.Split(os.Getenv("ENDPOINTS"), ","),
		TLS:         &tls.Config{RootCAs: roots},
		Username:    os.Getenv("APP_USER"),
		Password:    os.Getenv("APP_PASSWORD"),
		DialTimeout: timeout,
		// Pings detect a member that vanishes without closing its connection.
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: timeout,
	})
	check(err)
	register(client)

	var next int64 // The first revision that was not seen. 0: all keys must be read.
	for {
		if next == 0 {
			next, err = load(client)
		} else {
			next, err = watch(client, next)
		}
		if err != nil {
			log.Println("retrying:", err)
			time.Sleep(500 * time.Millisecond)
		}
	}
}

// register writes a key that is deleted at most 30 seconds after this process dies.
func register(client *clientv3.Client) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	lease, err := client.Grant(ctx, 30)
	check(err)
	_, err = client.Put(ctx, "/workers/go", "alive", clientv3.WithLease(lease.ID))
	check(err)
	renewals, err := client.KeepAlive(context.Background(), lease.ID)
	check(err)
	go func() {
		for range renewals {
		}
		log.Fatal("the lease has expired")
	}()
}

// load prints all keys, and returns the revision to watch from.
func load(client *clientv3.Client) (int64, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	response, err := client.Get(ctx, prefix, clientv3.WithPrefix())
	if err != nil {
		return 0, err
	}
	for _, kv := range response.Kvs {
		fmt.Printf("PUT %s %s\n", kv.Key, kv.Value)
	}
	return response.Header.Revision + 1, nil
}

// watch prints changes until it fails, and returns the revision to resume from. The library
// itself resumes after a broken connection.
func watch(client *clientv3.Client, next int64) (int64, error) {
	// A member without a leader then ends the watch, instead of staying silent.
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
	defer cancel()
	for response := range client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(next)) {
		if response.CompactRevision != 0 {
			return 0, response.Err()
		}
		if response.Err() != nil {
			return next, response.Err()
		}
		for _, event := range response.Events {
			fmt.Printf("%s %s %s\n", event.Type, event.Kv.Key, event.Kv.Value)
			next = event.Kv.ModRevision + 1
		}
	}
	return next, fmt.Errorf("the watch has ended")
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
