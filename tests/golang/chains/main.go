// Command chains generates certificate chains from seeds, and verifies each with crypto/x509 in
// the way that etcd does. It prints one JSON object for each seed, with the chain and the verdict.
// tests/it/security/chains.rs gives the same chains to norn-trust.
//
// Usage: chains FIRST_SEED END_SEED
package main

import (
	"bufio"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"
)

// testCase is one verification, with its inputs and Go's verdict.
type testCase struct {
	Seed uint64 `json:"seed"`
	// Trusted has the certificates of the CA file.
	Trusted [][]byte `json:"trusted"`
	// Presented has the certificates that the peer sends, starting with its own.
	Presented [][]byte `json:"presented"`
	// Host is the name of the server that was dialled. It is empty if the peer is a client.
	Host string `json:"host"`
	Now  int64  `json:"now"`
	// Variations names every way in which the chain deviates from an ordinary one.
	Variations []string `json:"variations"`
	// Error is empty if Go accepts the chain.
	Error string `json:"error"`
}

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: chains FIRST_SEED END_SEED")
	}
	first := must(strconv.ParseUint(os.Args[1], 10, 64))
	end := must(strconv.ParseUint(os.Args[2], 10, 64))

	output := bufio.NewWriter(os.Stdout)
	encoder := json.NewEncoder(output)
	for seed := first; seed < end; seed++ {
		test := generate(seed)
		if err := verify(test); err != nil {
			test.Error = err.Error()
		}
		check(encoder.Encode(test))
	}
	check(output.Flush())
}

// verify follows etcd, which refuses a CA file with an invalid certificate, and crypto/tls, which
// parses every certificate that the peer has sent.
func verify(test testCase) error {
	options := x509.VerifyOptions{
		Roots:         x509.NewCertPool(),
		Intermediates: x509.NewCertPool(),
		CurrentTime:   time.Unix(test.Now, 0),
		DNSName:       test.Host,
		KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	if test.Host == "" {
		options.KeyUsages = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	}

	for _, der := range test.Trusted {
		certificate, err := x509.ParseCertificate(der)
		if err != nil {
			return fmt.Errorf("CA file: %w", err)
		}
		options.Roots.AddCert(certificate)
	}

	leaf, err := x509.ParseCertificate(test.Presented[0])
	if err != nil {
		return err
	}
	for _, der := range test.Presented[1:] {
		certificate, err := x509.ParseCertificate(der)
		if err != nil {
			return err
		}
		options.Intermediates.AddCert(certificate)
	}

	_, err = leaf.Verify(options)
	return err
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
