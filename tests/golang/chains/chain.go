package main

import (
	"crypto"
	"fmt"
	"math/rand/v2"
	"slices"
)

// now is 2027-01-15T08:00:00Z.
const now = 1_800_000_000

// chain starts as an ordinary, valid chain. Each variation then changes one aspect of it. With few
// variations in a chain, a check that is missing is seldom hidden by another one.
type chain struct {
	random *rand.Rand
	// path starts with the leaf, and ends with the root.
	path      []*certificate
	trusted   []*certificate
	presented []*certificate
	host      string
	applied   []string
}

func generate(seed uint64) testCase {
	c := ordinaryChain(rand.New(rand.NewPCG(seed, 0)))
	for range pick(c, 1, 1, 1, 2, 2, 3) {
		variation := pick(c, variations...)
		c.applied = append(c.applied, variation.name)
		variation.apply(c)
	}

	// A certificate that is both trusted and presented must be the same bytes in both lists.
	encoded := map[*certificate][]byte{}
	encodeAll := func(certificates []*certificate) (all [][]byte) {
		for _, certificate := range certificates {
			if encoded[certificate] == nil {
				encoded[certificate] = certificate.encode()
			}
			all = append(all, encoded[certificate])
		}
		return all
	}
	return testCase{
		Seed:       seed,
		Trusted:    encodeAll(c.trusted),
		Presented:  encodeAll(c.presented),
		Host:       c.host,
		Now:        now,
		Variations: c.applied,
	}
}

func ordinaryChain(random *rand.Rand) *chain {
	c := &chain{random: random}
	c.host = pick(c, "", "", "a.example.com", "10.0.0.1")

	root := c.newAuthority("root", nil)
	c.path = []*certificate{root}
	for number := range pick(c, 0, 1, 1, 2, 3) {
		intermediate := c.newAuthority(fmt.Sprint("intermediate ", number), c.path[0])
		c.path = slices.Insert(c.path, 0, intermediate)
	}

	leaf := c.newCertificate("leaf", c.path[0])
	leaf.set(subjectAltName, false, sequence(text(tagDNS, "a.example.com"), address("10.0.0.1")))
	c.path = slices.Insert(c.path, 0, leaf)

	c.trusted = []*certificate{root}
	c.presented = slices.Clone(c.path[:len(c.path)-1])
	return c
}

func (c *chain) newCertificate(name string, issuer *certificate) *certificate {
	return &certificate{
		version:   2,
		serial:    integer(1 + c.random.Int64N(1<<40)),
		notBefore: text(tagUTCTime, "200101000000Z"),
		notAfter:  text(tagUTCTime, "400101000000Z"),
		subject:   distinguishedName(text(tagUTF8String, name)),
		key:       c.key(pick(c, "P-256", "Ed25519")),
		method:    signatureMethod{hash: crypto.SHA256},
		issuer:    issuer,
	}
}

func (c *chain) newAuthority(name string, issuer *certificate) *certificate {
	authority := c.newCertificate(name, issuer)
	authority.set(basicConstraints, true, sequence(element(tagBoolean, []byte{0xff})))
	return authority
}

func (c *chain) key(kind string) crypto.Signer {
	return pooledKey(keyID{kind, c.random.IntN(keysPerKind)})
}

func (c *chain) leaf() *certificate {
	return c.path[0]
}

func (c *chain) root() *certificate {
	return c.path[len(c.path)-1]
}

func (c *chain) anyCertificate() *certificate {
	return pick(c, c.path...)
}

func (c *chain) anyAuthority() *certificate {
	return pick(c, c.path[1:]...)
}

// anyIssued returns a certificate whose signature is verified, which the root's is not.
func (c *chain) anyIssued() *certificate {
	return pick(c, c.path[:len(c.path)-1]...)
}

func (c *chain) oneIn(n int) bool {
	return c.random.IntN(n) == 0
}

func pick[T any](c *chain, choices ...T) T {
	return choices[c.random.IntN(len(choices))]
}

// pickUpTo returns up to limit choices, which may repeat.
func pickUpTo[T any](c *chain, limit int, choices ...T) (picked []T) {
	for range c.random.IntN(limit + 1) {
		picked = append(picked, pick(c, choices...))
	}
	return picked
}
